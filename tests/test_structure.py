"""Rules of the package's structure that its layers (``.importlinter``) do not say."""

import ast
import re
import tokenize
from pathlib import Path

import pytest

from tests.conftest import ROOT

PACKAGE = ROOT / "pyminuteman"
IMPURE = (
    "asyncio", "select", "selectors", "socket", "ssl", "subprocess", "threading", "time", "trio",
    "cffi", "ctypes", "pyminuteman._system.libc",
    "pyminuteman.health._native", "pyminuteman.health.running.connections",
    "pyminuteman.ipvs._native", "pyminuteman.ipvs.netlink",
    "pyminuteman.membership._native", "pyminuteman.membership.driver.pulse", "pyminuteman.membership.security.native_lane",
    "pyminuteman.membership.security.siv",
)  # fmt: skip
CONVERSIONS = {f"socket.{name}" for name in ("AF_INET", "AF_INET6", "getservbyname", "inet_aton", "inet_ntop", "inet_pton")}
"""These only convert addresses and the names of ports."""
EXCEPTIONS = {
    PACKAGE / "membership/security/keyring.py": {"pyminuteman.membership.security.native_lane.NativeLane", "threading.RLock"},
    PACKAGE / "membership/security/keys.py": {"pyminuteman.membership.security.siv.SIV"},
}
"""A keyring shares its keys with the heartbeat thread, and with the threads of a program. The cipher exists only in C."""
MAPPED = (
    "api",
    "controller/backends",
    "controller/claims",
    "controller/floating",
    "controller/kernel",
    "controller/operators",
    "controller/second_chance",
    "dns_server",
    "doctor",
    "health",
    "host",
    "ipvs",
    "kv",
    "membership",
    "node",
    "server",
    "sources",
    "views",
    "vips",
)
"""The folders whose docstrings, and those of their subfolders, are maps."""
_BLANK = {tokenize.COMMENT, tokenize.NL}


def _impure_imports(source: str) -> set[str]:
    found: set[str] = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            found.update(f"{node.module}.{alias.name}" for alias in node.names)
    banned = tuple(f"{module}." for module in IMPURE)
    return {name for name in found - CONVERSIONS if f"{name}.".startswith(banned)}


def _docstring(path: Path) -> str:
    with tokenize.open(path) as file:  # parsing all modules would take each worker a second
        first = next(token for token in tokenize.generate_tokens(file.readline) if token.type not in _BLANK)
    return first.string if first.type == tokenize.STRING else ""


PURE = [path for path in sorted(PACKAGE.rglob("*.py")) if "Pure" in _docstring(path)]


@pytest.mark.parametrize("path", PURE, ids=lambda path: str(path.relative_to(PACKAGE)))
def test_a_module_that_calls_itself_pure_touches_no_clock_thread_or_c(path: Path) -> None:
    assert _impure_imports(path.read_text()) == EXCEPTIONS.get(path, set())


@pytest.mark.parametrize(
    "line",
    [
        "import socket",
        "from socket import AF_INET, create_connection",
        "import trio.lowlevel",
        "from pyminuteman.ipvs import _native",
        "from pyminuteman.health._native import lib",
    ],
)
def test_the_rule_finds_sockets_and_c(line: str) -> None:
    assert len(_impure_imports(line)) == 1


@pytest.mark.parametrize("subject", MAPPED)
def test_the_docstring_of_a_folder_names_all_that_it_holds(subject: str) -> None:
    for init in (PACKAGE / subject).rglob("__init__.py"):
        modules = [path.stem for path in init.parent.glob("[a-z]*.py")]
        folders = [f"{path.parent.name}/" for path in init.parent.glob("*/__init__.py")]
        assert [name for name in modules + folders if f"``{name}``" not in _docstring(init)] == [], init


def test_no_test_module_imports_another() -> None:
    """What tests share belongs in ``tests/support``."""
    imported = re.compile(r"^\s*(?:from|import) tests\b[\w.]*(?:\.| import )test_", re.MULTILINE)
    modules = (ROOT / "tests").rglob("*.py")
    assert [str(path.relative_to(ROOT)) for path in modules if imported.search(path.read_text())] == []


def test_the_package_imports_no_second_openssl() -> None:
    """The tests install ``cryptography``, so an import of it would fail only for users."""
    imported = re.compile(r"^\s*(?:from|import) cryptography\b", re.MULTILINE)
    assert [str(path.relative_to(ROOT)) for path in PACKAGE.rglob("*.py") if imported.search(path.read_text())] == []


def test_most_decisions_are_pure() -> None:
    assert len(PURE) > 100, "the word that the rule above and `make coverage` go by"
