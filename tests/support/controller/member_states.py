"""Members in given states, as the membership reports them."""

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.protocol.members import Member
from pyminuteman.membership.records import MemberState, Record

ALIVE, SUSPECT, DOWN, LEFT, UNHEARD = (
    MemberStatus.ALIVE,
    MemberStatus.SUSPECT,
    MemberStatus.DOWN,
    MemberStatus.LEFT,
    MemberStatus.UNHEARD,
)


def record(number: int, address: str, *more: str) -> Record:
    return Record(
        id=NodeId(bytes([number]) * 16),
        epoch=1,
        version=1,
        name=f"n{number}",
        endpoint=Endpoint(address, 61420),
        addresses=more,
        tags=(),
        state=MemberState.ALIVE,
        neighbours=(),
        accused=(),
        keys=(),
        protocol=(1, 1),
    )


def members(*those: tuple[Record, MemberStatus]) -> dict[NodeId, Member]:
    return {member.id: Member(member, status, 0.0) for member, status in those}
