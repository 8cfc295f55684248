"""Hides the secrets of a URL: its login and its query. Also hides a program's arguments, and misplaced tokens. Pure.

A login ends at the last ``@`` before the first ``/``, ``?`` or ``#`` (RFC 3986, section 3.2). But people paste passwords that
have these characters. So all that precedes the very last ``@`` is hidden, unless a host plainly comes before it.
"""

import re
from typing import Final
from urllib.parse import unquote

HIDDEN: Final = "***"
SECRET_FILE_OPTIONS: Final = frozenset({"token-file", "password-file", "key"})
_SCHEME: Final = re.compile(r"(?i)\s*(?:[\w.+-]+:\s*(?=https?:|tcp:))?(?:[\w.+-]+:)?//")
_PATH: Final = re.compile(r"(?i)(?:https?:|unix:)?/(?!/)[^:?]*(?:\?|$)|(?:unix:)?///|\?[a-z-]+=")
"""A place without a host: a path, or only options."""
_AUTHORITY: Final = re.compile(r"[^/?#]*")
_PLAIN_HOST: Final = re.compile(r"(?:.*@)?(?:\d+(?:\.\d+){3}|\[[0-9a-fA-F]*:[0-9a-fA-F:.]+\])(?::\d+)?|[a-z0-9.-]+\.[a-z]+")
"""An address, or a domain with neither a port nor a login. In ``ann.lee:12/x@host``, the port may be a password's beginning."""
_LATER_HOST: Final = re.compile(r"@(?![\w.-]+\.(?:json|toml|ya?ml)(?:[?#]|$)|\d+(?:[/?#]|$))")
"""An ``@`` that a host may follow, unlike those in ``new@1.json`` and ``vips@2/``."""
_NOT_A_PORT: Final = re.compile(r"(?s)^([^/?#:\[]*:)(?!\d*(?:[/?#,]|$)).+")
_NEXT_URL: Final = re.compile(r",(?=https?://)")
_PLAIN_OPTIONS: Final = re.compile(r"[?#&](?:(?:token-file|password-file|ca|cert|key|socket)=/|user=)[^&:]*(?=&|$)")
"""A user's name may have an ``@``, and so do a systemd instance's paths: ``/run/credentials/minuteman@blue.service/token``."""


def hide_secrets(text: str) -> str:
    """Replace login and query by asterisks. The text may be a mistyped URL, or several with commas between them."""
    shown = ",".join(map(_hide_login, _NEXT_URL.split(text)))
    start, mark, query = shown.partition("?")
    return start + mark + (HIDDEN if query else "")


def quotable(text: str, *, may_be_vip: bool = True) -> str:
    """Any text for a message. It is unchanged unless it may be a URL with secrets, which ``tcp://web@docker:80`` is not."""
    if "@" in text and not may_be_vip:  # TOKEN@host:2379 looks just like that
        return hide_secrets(text)
    has_password = ":" in text.rpartition("@")[0].replace("://", "")
    if has_password or re.search(r"(?i)https?:", text):
        return hide_secrets(text)
    return text


def hide_arguments(program: str) -> str:
    """A program's path for a message. What follows a blank in it may have been meant as its arguments."""
    return re.sub(r"(?s)(?<=[^\s:])\s.+", " ...", program)


def may_be_secret(path: object) -> bool:
    """Whether a path for a secret's file may be the secret itself. Base64 can begin with a slash, but is padded."""
    text = str(path)
    return not text.startswith("/") or text.endswith("=")


def file_of(option: str, path: object) -> str:
    """A secret's file for the message that it cannot be opened."""
    return f"the file that {option} names" if may_be_secret(path) else str(path)


def hide_secret_files(options: str) -> str:
    """Hide the values among a source's options, ``a=b&c=d``, that may be secrets in place of their files."""
    shown = []
    for option in options.split("&"):
        name, _, value = option.partition("=")
        is_hidden = name in SECRET_FILE_OPTIONS and value and may_be_secret(unquote(value).strip())
        shown.append(f"{name}={HIDDEN}" if is_hidden else option)
    return "&".join(shown)


def logins_in(text: str) -> list[str]:
    """What :func:`hide_secrets` takes for logins."""
    return [login for _, login, _ in map(_split, _NEXT_URL.split(text)) if login]


def _hide_login(url: str) -> str:
    scheme, login, rest = _split(url)
    if "?" in login:  # the @ may just as well be in the query
        return f"{scheme}{HIDDEN}?{HIDDEN}"
    if login:
        return f"{scheme}{HIDDEN}@{rest}"
    if scheme:  # a list of URLs may have been cut at a password's comma
        return scheme + _NOT_A_PORT.sub(rf"\1{HIDDEN}", rest)
    return url


def _split(url: str) -> tuple[str, str, str]:
    """The scheme, the login, and the rest."""
    if _PATH.match(url):
        return "", "", url
    scheme = _beginning(_SCHEME, url)
    rest = url.removeprefix(scheme)
    authority = _beginning(_AUTHORITY, rest)
    searched = authority
    may_be_cut = "@" in authority and _LATER_HOST.search(rest, len(authority))  # a password may hold an address
    if may_be_cut or not _PLAIN_HOST.fullmatch(authority):
        searched = _PLAIN_OPTIONS.sub(lambda option: option[0].replace("@", "_"), rest)
    end = searched.rfind("@") + 1
    return scheme, rest[:end].removesuffix("@"), rest[end:]


def _beginning(pattern: re.Pattern[str], text: str) -> str:
    match = pattern.match(text)
    return match[0] if match else ""
