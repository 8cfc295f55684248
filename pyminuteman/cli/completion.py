"""Shell completion of nodes, VIPs and backends from the local daemon.

If the daemon denies access or does not answer within half a second, completion is silently empty.
"""

import re
from contextlib import suppress
from threading import Thread
from typing import Any, Final

import click

_SECONDS: Final = 0.5
_PLAIN: Final = re.compile(r"[\w@%+=:,./\[\]-]+")


def node(ctx: click.Context, _parameter: click.Parameter, incomplete: str) -> list[str]:
    """Complete node names, or ids where a name is ambiguous."""
    members = _fetch(ctx, "/v1/members", "members")
    names = [member["name"] if member["name"] == member["label"] else member["id"] for member in members]
    return _matching(names, incomplete)


def vip(ctx: click.Context, _parameter: click.Parameter, incomplete: str) -> list[str]:
    """Complete VIP keys, falling back to their other names."""
    from pyminuteman.cli.backends import names_of  # noqa: PLC0415 - circular import

    vips = _fetch(ctx, "/v1/backends?backend=", "vips")
    return _matching([entry["vip"] for entry in vips], incomplete) or _matching(
        [name for entry in vips for name in names_of(entry)], incomplete
    )


def backend(ctx: click.Context, _parameter: click.Parameter, incomplete: str) -> list[str]:
    """Complete the backends of all VIPs."""
    from pyminuteman.cli.backends import names_of_backend  # noqa: PLC0415 - circular import

    rows = (row for entry in _fetch(ctx, "/v1/backends", "vips") for row in entry["backends"])
    return _matching([name for row in rows for name in names_of_backend(row)], incomplete)


def _matching(words: list[str], incomplete: str) -> list[str]:
    # Names come from other hosts and are inserted unquoted, so drop those with shell metacharacters.
    return sorted({word for word in words if word.startswith(incomplete) and _PLAIN.fullmatch(word)})


def _fetch(ctx: click.Context, route: str, name: str) -> list[dict[str, Any]]:
    """Fetch a list from the daemon; empty on failure.

    A thread bounds the total time, since the client's timeout is per read.
    """
    from pyminuteman.api.client import DaemonClient  # noqa: PLC0415 - only when a shell asks

    rows: list[dict[str, Any]] = []

    def ask() -> None:
        with suppress(Exception), DaemonClient(ctx.params["path"], timeout_seconds=_SECONDS) as client:
            rows.extend(client.get(route)[name])

    thread = Thread(target=ask, daemon=True)
    thread.start()
    thread.join(_SECONDS)
    return list(rows)
