"""What an installed package says of the project: its description, and where the project is.

The description is the README without its pictures and relative links, which lead nowhere outside the repository. The address is
that of the repository that the package is built from.
"""

import re
import subprocess
from email.parser import HeaderParser
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

ROOT: Final = Path(__file__).resolve().parents[1]
_PICTURE: Final = re.compile(r"(?m)^!\[[^]]*\]\((?!https?:)[^)]*\)\n+")
_ASIDE: Final = re.compile(r"\s\(\[[^]]*\]\((?!https?:)[^)]*\)\)")
_LINK: Final = re.compile(r"\[([^]]*)\]\((?!https?:)[^)]*\)")
_PICTURES_AND_LINKS_ONLY: Final = "\n## How fast\n"
_MANUAL: Final = (
    "\n## Manual\n\n`man minuteman`, `man 8 minuteman` and `man minuteman.toml`; all else is in `docs` of the repository.\n"
)


def description(readme: str) -> str:
    """The README as a page that stands alone."""
    text = readme.partition(_PICTURES_AND_LINKS_ONLY)[0]
    for pattern, kept in ((_PICTURE, ""), (_ASIDE, ""), (_LINK, r"\1")):
        text = pattern.sub(kept, text)
    return text + _MANUAL


def links(remote: str) -> dict[str, str]:
    """Labelled addresses, from the address that git fetches from.

    There are none where that is no web server's, and never a password of it.
    """
    if found := re.fullmatch(r"(?:ssh://)?git@([\w.-]+)[:/](.+)", remote):
        host, path = found.groups()
    else:
        parts = urlsplit(remote)
        if parts.scheme != "https":
            return {}
        host, path = parts.netloc.rpartition("@")[2], parts.path
    return {"Repository": f"https://{host}/{path.strip('/').removesuffix('.git')}"}


def project_links() -> dict[str, str]:
    """Those of this checkout; of an unpacked source distribution, those that it was made with."""
    if (ROOT / ".git").exists():
        words = ["git", "config", "--get", "remote.origin.url"]
        try:
            done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
        except FileNotFoundError:  # as where a checkout is mounted into a container without git
            return {}
        return links(done.stdout.strip())
    if (ROOT / "PKG-INFO").exists():
        said = HeaderParser().parsestr((ROOT / "PKG-INFO").read_text(encoding="utf-8")).get_all("Project-URL", [])
        return dict(text.split(", ", 1) for text in said)
    return {}
