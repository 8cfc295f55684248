"""Names the extra to install when an optional dependency is missing.

For example::

    with needs_extra("dns"):
        import dns.message

If blocks are nested, the outermost extra that brings the missing module is named, because that is the feature that the program
asked for.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Final

EXTRAS: Final = {
    "cli": ("click", "rich"),
    "client": ("httpx2", "anyio", "msgspec"),
    "dns": ("dns",),
    "etcd": ("httpx2", "anyio"),
    "grpc": ("h2",),
    "sources": ("httpx2", "anyio", "h11", "yaml"),
    "daemon": ("click", "rich", "httpx2", "anyio", "h11", "yaml", "dns", "h2", "starlette", "jinja2", "msgspec"),
}
"""The modules that each extra of ``pyproject.toml`` installs."""


class MissingExtra(ModuleNotFoundError):
    """An optional dependency is not installed. The message has the command that installs it, and ``name`` is the module."""


@contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Raise :class:`MissingExtra` if the block fails to import a module of this extra. Other errors pass unchanged."""
    modules = EXTRAS[extra]
    try:
        yield
    except ModuleNotFoundError as error:
        module = (error.name or "").partition(".")[0]
        if module not in modules:
            raise
        raise _missing(module, extra) from None


def check_extra(extra: str) -> None:
    """Raise :class:`MissingExtra` unless the modules that this extra needs are installed. It imports none of them."""
    for module in EXTRAS[extra]:
        if extra == "daemon" and module in EXTRAS["grpc"]:
            continue  # only a gRPC check needs it, and says so itself
        if find_spec(module) is None:
            raise _missing(module, extra)


def _missing(module: str, extra: str) -> MissingExtra:
    # pip reads the extras of the installed distribution, so the command also works for one that came from a file.
    return MissingExtra(f"{module} is not installed; install it with: pip install 'pyminuteman[{extra}]'", name=module)
