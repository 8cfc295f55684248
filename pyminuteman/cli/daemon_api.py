"""Requests to the daemon's API, with its socket option."""

from collections.abc import Callable
from typing import Any, Final

import click

from pyminuteman.api.client import DEFAULT_SOCKET, DaemonClient
from pyminuteman.api.client_errors import DaemonUnreachable
from pyminuteman.cli.options import PATH

_VERSION: Final = 1
_TEXT_MAX: Final = 600

socket_option: Final = click.option(
    "--socket",
    "path",
    type=PATH,
    default=DEFAULT_SOCKET,
    show_default=True,
    envvar="MINUTEMAN_SOCKET",
    show_envvar=True,
    metavar="PATH",
    help="The path of the daemon's API socket.",
)
"""``--socket``; the verb gets it as ``path``."""


def ask[T](client: DaemonClient, route: str, view: Callable[[Any], T], **query: str | None) -> tuple[Any, T]:
    """Fetch a version 1 route; return the response and ``view`` of it.

    ``query`` asks for only a part, and its values may be None. The daemon may send more, so ``view`` must still choose.

    Raises:
        DaemonError: As for :meth:`DaemonClient.get`, or the response has an unexpected format.
    """
    # A text that is this long, or is not Unicode, names nothing. It must still fit into a request.
    given = {name: text[:_TEXT_MAX].encode(errors="replace").decode() for name, text in query.items() if text is not None}
    answer = client.get(route, given)
    version = answer.get("version") if isinstance(answer, dict) else None
    if version != _VERSION:
        msg = (
            f"the daemon answers {route} in version {version!r}, and this command needs {_VERSION}: "
            "use the same release for both"
        )
        raise DaemonUnreachable(msg)
    try:
        return answer, view(answer)
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        msg = f"the daemon's answer to {route} has an unexpected format ({error!r}): use the same release for both"
        raise DaemonUnreachable(msg) from error
