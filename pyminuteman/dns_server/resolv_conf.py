"""Reads the host's ``resolv.conf`` as glibc does (resolv.conf(5)): whatever is invalid is skipped, and nothing raises."""

import re
import socket
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

RESOLV_CONF: Final = Path("/etc/resolv.conf")
_SERVERS_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class ResolverSettings:
    """What the file says, with glibc's defaults and limits."""

    servers: tuple[str, ...]
    search: tuple[str, ...]
    timeout_seconds: int
    attempts: int
    rotates: bool
    uses_tcp: bool


def read_resolv_conf(path: Path = RESOLV_CONF) -> ResolverSettings:
    """Read the file. One that cannot be read counts as empty."""
    text = ""
    with suppress(OSError):
        text = path.read_text(encoding="ascii", errors="replace")
    servers = [address for words in _lines("nameserver", text) if (address := _address(words[0]))]
    searches = _lines("search|domain", text)
    options = [word for words in _lines("options", text) for word in words]
    return ResolverSettings(
        servers=tuple(servers[:_SERVERS_MAX]) or ("127.0.0.1",),
        search=tuple(searches[-1]) if searches else (),
        timeout_seconds=_number("timeout", options, default=5, most=30),
        attempts=_number("attempts", options, default=2, most=5),
        rotates="rotate" in options,
        uses_tcp="use-vc" in options,
    )


def _lines(keyword: str, text: str) -> list[list[str]]:
    """The further words of each line that begins with the keyword."""
    return [words for rest in re.findall(rf"^(?:{keyword})[ \t]([^\n;#]*)", text, re.MULTILINE) if (words := rest.split())]


def _address(word: str) -> str | None:
    try:
        return str(IPv6Address(word)) if ":" in word else socket.inet_ntoa(socket.inet_aton(word))
    except OSError, ValueError:
        return None


def _number(name: str, options: list[str], *, default: int, most: int) -> int:
    given = [int(found[1]) for option in options if (found := re.match(rf"{name}:(\d{{1,9}})", option))]
    return min(max(given[-1], 1), most) if given else default
