"""Once quiet, every node sees exactly the reachable nodes as alive, with their newest records.

An isolated node need not mark the others down.
"""

from collections.abc import Iterator

from pyminuteman.addresses import NodeId
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.records import Record
from pyminuteman.testing.checkers.checker import Checker
from pyminuteman.testing.simulation.process import Process

_MAX_UNSAMPLED_NODES = 2000
_SAMPLE = 50
"""In larger clusters only this many tables are checked: all would take longer than the run."""
_GONE = (MemberStatus.DOWN, MemberStatus.LEFT)


class MembersAgree(Checker):
    """Compares each node's table with the truth."""

    def unsettled(self) -> Iterator[str]:
        self.judged += 1
        for community in self.world.truth.communities():
            newest = {process.id: (process, process.node.me) for process in community}
            for process in community[:: len(community) // _SAMPLE if len(community) > _MAX_UNSAMPLED_NODES else 1]:
                yield from self._differences(process, newest)

    def _differences(self, process: Process, newest: dict[NodeId, tuple[Process, Record]]) -> Iterator[str]:
        members = process.node.members()
        for node, (other, record) in newest.items():
            if other is process:
                continue
            member = members.get(node)
            if member is None:
                yield f"{process.name} does not know {other.name}"
            elif member.status is not MemberStatus.ALIVE:
                yield f"{process.name} sees {other.name} as {_status_name(member.status)}, which it could reach"
            elif (member.record.epoch, member.record.version) != (record.epoch, record.version):
                yield f"{process.name} has an old record of {other.name}"
        if len(newest) == 1:
            return
        for node in sorted(members.keys() - newest.keys()):
            if members[node].status not in _GONE:
                yield (
                    f"{process.name} sees {self.world.name_of(node)} as {_status_name(members[node].status)}, "
                    "which it cannot reach"
                )


def _status_name(status: object) -> str:
    return status.value if isinstance(status, MemberStatus) else str(status)
