"""The web page's static files, read once. Their names are a fixed list, so that no path from a request reaches the disk."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Final

PACKAGE: Final = Path(__file__).parent
"""Not importlib.resources, which would load zipfile into every daemon; a package with C modules is never zipped."""
_TYPES: Final[Mapping[str, str]] = {
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/json",
    ".svg": "image/svg+xml",
    "": "text/plain; charset=utf-8",  # LICENSES
}


@dataclass(frozen=True, slots=True)
class Asset:
    """A static file."""

    content: bytes
    media_type: str
    """For the header ``Content-Type``; send ``X-Content-Type-Options: nosniff`` with it."""
    etag: str
    """Strong, quoted hash of the content. With ``Cache-Control: no-cache`` a browser revalidates once per page load."""


def _read(directory: Path, prefix: str) -> dict[str, Asset]:
    assets = {}
    for entry in sorted(directory.iterdir(), key=lambda entry: entry.name):
        if entry.is_dir():
            assets.update(_read(entry, f"{prefix}{entry.name}/"))
            continue
        _, dot, ending = entry.name.rpartition(".")
        content = entry.read_bytes()
        etag = f'"{hashlib.sha256(content).hexdigest()[:32]}"'
        assets[f"{prefix}{entry.name}"] = Asset(content, _TYPES[dot + ending if dot else ""], etag)
    return assets


def load_assets() -> Mapping[str, Asset]:
    """Every file under ``web/`` by its name there: ``app.js``, ``vendor/d3-force.js``.

    The page requests them by the relative URL ``web/NAME``. About 90 kB in all.

    Raises:
        OSError: A file of the installation cannot be read.
    """
    return MappingProxyType(_read(PACKAGE / "web", ""))
