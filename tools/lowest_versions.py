"""Print pip's constraints for the lowest versions that pyproject.toml promises to work with.

Usage: python tools/lowest_versions.py > FILE
"""

import re
import sys
import tomllib
from itertools import chain
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
EXTRAS: Final = ("cli", "sources", "etcd", "dns", "grpc", "daemon")
"""Those that users install."""


def lowest(requirements: list[str]) -> dict[str, str]:
    """The highest of the lower bounds of each package, for pip has to keep them all."""
    found: dict[str, str] = {}
    for name, version in re.findall(r"^([\w-]+)>=([\d.]+)$", "\n".join(requirements), re.MULTILINE):
        found[name] = max(found.get(name, version), version, key=lambda text: [int(part) for part in text.split(".")])
    return found


def main() -> None:
    """Print them."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    optional = project["optional-dependencies"]
    found = lowest([*project["dependencies"], *chain.from_iterable(optional[extra] for extra in EXTRAS)])
    sys.stdout.writelines(f"{name}=={version}\n" for name, version in found.items())


if __name__ == "__main__":
    main()
