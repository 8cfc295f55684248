"""Writes the rules and routes of a plan, and takes them back. Calls block, and may raise HostSetupError.

They stay when the daemon ends. The journal has the other nodes with their numbers, which open connections still use then.
"""

import json
import threading
from contextlib import suppress
from typing import Any, Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.tool import Nft
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.way_back import rules
from pyminuteman.host.way_back.plan import Neighbour, Offer, Plan
from pyminuteman.host.way_back.routes import write_routes

STEP: Final = "way back"
_TABLE: Final = "table"
"""The key in the journal that says that there may be one. Each other key is a neighbour."""


class WayBackStep:
    """Those of one namespace. Any thread may call it."""

    name = STEP

    def __init__(self, journal: Journal, netns: str | None = None) -> None:
        self._journal, self._netns, self._nft = journal, netns, Nft(netns)
        self._lock = threading.Lock()
        self._plan: Plan | None = None
        self._outline: list[object] | None = None

    def left(self) -> tuple[list[Neighbour], frozenset[str] | None]:
        """The last run's neighbours and :attr:`Plan.returning`. That is None if it has left no table."""
        recorded = self._recorded()
        neighbours = []
        for text in recorded - {_TABLE}:
            with suppress(ValueError, TypeError):  # a later release may write more, and the node's entry then says it again
                neighbours.append(_decode(text))
        return neighbours, self._nft.read(rules.TABLE, rules.returning_in) if recorded else None

    def apply(self, plan: Plan) -> None:
        """Write what differs from the last plan, and the routes that are missing."""
        with self._lock:
            is_new = plan != self._plan
            if is_new and not plan.is_needed:
                self._remove()
                self._plan = plan
            if not plan.is_needed:
                return
            if is_new:
                self._record(plan)
            self._write_routes(plan, is_new=is_new)  # first, since a mark without its route would let replies go astray
            if is_new:
                self._write_table(plan)

    def restore(self) -> bool:
        """Put the table of the last plan back; return whether another program had removed or changed it."""
        with self._lock:
            if self._plan is None or not self._plan.is_needed:
                return False
            if self._nft.read(rules.TABLE, rules.outline) == self._outline:
                return False
            self._write_table(self._plan)
            return True

    def undo(self) -> bool:
        with self._lock:
            self._plan = None
            return self._remove()

    def _recorded(self) -> set[str]:
        return set(self._journal.recall(namespace_id(self._netns), STEP))

    def _record(self, plan: Plan) -> None:
        namespace, wanted = namespace_id(self._netns), {_TABLE, *map(_encode, plan.neighbours)}
        self._journal.remember(namespace, STEP, dict.fromkeys(wanted, "made"))
        if gone := self._recorded() - wanted:
            self._journal.forget(namespace, STEP, gone)

    def _write_table(self, plan: Plan) -> None:
        self._plan = None  # after a failure, the next plan counts as new
        self._nft.write(rules.install(plan))
        self._plan, self._outline = plan, self._nft.read(rules.TABLE, rules.outline) or []

    def _write_routes(self, plan: Plan, *, is_new: bool) -> None:
        try:
            write_routes(plan, is_new=is_new, netns=self._netns)
        except OSError as error:
            raise HostSetupError(STEP, f"the kernel refuses our routing rules: {error.strerror or error}") from error

    def _remove(self) -> bool:
        if not self._recorded():
            return False
        if self._nft.has("table", "inet", rules.TABLE):
            self._nft.write(rules.REMOVAL)
        self._write_routes(Plan(), is_new=True)
        self._journal.forget(namespace_id(self._netns), STEP)
        return True


def _encode(neighbour: Neighbour) -> str:
    lan, node, offer, number = neighbour
    return json.dumps([lan, node, number, offer._replace(obstacle="")._asdict() | {"macs": [mac.hex() for mac in offer.macs]}])


def _decode(text: str) -> Neighbour:
    lan, node, number, plain = json.loads(text)
    fields: dict[str, Any] = {name: tuple(value) if isinstance(value, list) else value for name, value in dict(plain).items()}
    offer = Offer(**fields)
    return Neighbour(lan, node, offer._replace(macs=tuple(map(bytes.fromhex, fields["macs"]))), number)
