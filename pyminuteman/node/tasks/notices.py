"""Problems of a node's place on its host: its address, its contacts, its keys and its state directory."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from pyminuteman._system.local_addresses import is_own
from pyminuteman._system.state_files import spare_of
from pyminuteman._util.strings import abbreviate
from pyminuteman._util.ticks import wait_for_tick
from pyminuteman.addresses import WILDCARDS, HostPort
from pyminuteman.host.journal import Journal
from pyminuteman.membership import Membership
from pyminuteman.node.tasks.configurator import Configurator

if TYPE_CHECKING:
    from pyminuteman.node.tasks.name_server import NameServer

_SAMPLE_SECONDS: Final = 5.0
_RECENT_SECONDS: Final = 35.0
"""How long a counter that has grown counts as a problem. What it counts is tried again within 30 s."""
_COUNTED: Final = {
    "datagrams_epoch_ahead_total": (
        "clock",
        (
            "another node is ignored, because it started at a time that is more than a day ahead of this host's clock. "
            "On the host whose clock is wrong, type: timedatectl set-ntp true"
        ),
    ),
    "state_write_failures_total": (
        "state",
        "this node's identity or its members cannot be stored. Check the free space and the owner of node.state_directory",
    ),
}


def name_collisions(configurator: Configurator, server: NameServer) -> Iterator[tuple[str, str]]:
    """The names that VIPs take from this host's containers."""
    for reader in configurator.readers.values():
        if local_names := getattr(reader, "local_names", None):  # importing Docker's source needs an extra
            yield from (("dns", text) for text in local_names.collisions(server.names))


class Notices:
    """Finds the problems when it is asked. ``journal`` is None if the host is not set up."""

    def __init__(self, membership: Membership, configurator: Configurator, journal: Journal | None) -> None:
        self._membership, self._configurator, self._journal = membership, configurator, journal
        self._counts = dict.fromkeys(_COUNTED, (0.0, -inf))

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from self._address()
        if lost := [str(contact) for contact in self._membership.contacts if isinstance(contact, HostPort)]:
            yield "contact", f"the name of the contact {abbreviate(lost)} cannot be resolved. Correct cluster.contacts, or DNS"
        if kept := self._configurator.kept_keys:
            yield "key", kept
        yield from self._configurator.problems()
        if self._journal is not None and self._journal.problem:
            yield "state", self._journal.problem
        now = trio.current_time()
        for name, (kind, text) in _COUNTED.items():
            if now - self._counts[name][1] >= _RECENT_SECONDS:
                continue
            if kind == "state" and spare_of(self._configurator.config.node.state_directory) is not None:
                continue  # the files in the spare directory are reported, for exactly as long as they are there
            yield kind, text

    async def run(self) -> NoReturn:
        """Note when the counters grow, until cancelled."""
        while True:
            await wait_for_tick(_SAMPLE_SECONDS)
            metrics = self._membership.metrics()
            for name, (count, _) in self._counts.items():
                if metrics.get(name, 0) > count:
                    self._counts[name] = metrics[name], trio.current_time()

    def _address(self) -> Iterator[tuple[str, str]]:
        node, me = self._configurator.config.node, self._membership.me
        if node.bind.address not in WILDCARDS:
            if not is_own(node.bind.address):
                text = (
                    f"this host no longer has {node.bind.address}. Give it that address again, or change node.bind and restart"
                )
                yield "address", text
        elif node.advertise is None and not is_own(me.endpoint.address):  # an advertised address may be that of a NAT
            text = (
                f"this host no longer has {me.endpoint.address}, and has no route to the contacts. "
                "The node joins when it has one"
            )
            yield "address", text
