"""The status of a floating address, and its problems with their fixes. Pure."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from pyminuteman._util.strings import abbreviate
from pyminuteman.addresses import NodeId, format_endpoint
from pyminuteman.controller.floating.fitness import why_hand_over
from pyminuteman.controller.floating.peers import PREFIX, Peer, Peers
from pyminuteman.kv.store import Entry
from pyminuteman.membership import Member


class FloatingStatus(NamedTuple):
    """A floating address as this node sees it.

    Attributes:
        device: This host's device on its LAN; empty if there is none.
        holder: The node that answers for it; None if no node is known to.
        standbys: The nodes that could take it over, and would serve its clients as well as the holder does.
    """

    address: str
    device: str
    holder: NodeId | None
    standbys: tuple[NodeId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """All that this node knows of a floating address.

    Attributes:
        fault: Why this host cannot hold it, with the fix; empty if it can.
        obstacles: What would keep outside clients from being served through this host, each with its fix.
        has_vip: Whether any VIP has this address.
        answerer: The MAC address of the other machine that answers for it.
        owner: The node that has this MAC address.
        is_free: Whether the LAN was asked, and nobody answers.
        is_cut_off: Whether this host hears nobody on the LAN.
        link_fault: Why its device has no link; empty if it has one.
    """

    address: str
    me: Peer
    device: str = ""
    gateway: str | None = None
    fault: str = ""
    obstacles: Sequence[str] = ()
    has_vip: bool = True
    answerer: bytes | None = None
    owner: Peer | None = None
    is_free: bool = False
    is_cut_off: bool = False
    link_fault: str = ""
    peers: Sequence[Peer] = ()

    @property
    def claimants(self) -> list[Peer]:
        """The nodes that say that they hold it."""
        return [peer for peer in (self.me, *self.peers) if peer.role.holds]

    @property
    def has_stranger(self) -> bool:
        """Whether something answers for it that is not one of the cluster's nodes."""
        if self.me.role.is_used_by_other:
            return True
        if self.answerer is None:
            return False
        return self.owner is None or self.owner.role.is_used_by_other

    @property
    def wrong_answerer(self) -> Peer | None:
        """The node that answers for it, although it runs and says that it does not hold it."""
        if self.owner is None or self.has_stranger:
            return None
        return next((peer for peer in self.peers if peer.id == self.owner.id and not peer.role.holds), None)

    @property
    def holder(self) -> Peer | None:
        """The LAN counts first, because a host whose daemon is restarting still answers."""
        if self.me.role.holds:
            return self.me
        if self.has_stranger or self.is_free:
            return None
        if self.owner is not None and self.wrong_answerer is None:
            return self.owner
        return next(iter(self.claimants), None)

    @property
    def belongs_to_the_cluster(self) -> bool:
        """Whether this host can have the address on its own device without hiding another machine from itself."""
        if self.has_stranger:
            return False
        return self.is_free or self.owner is not None or self.holder is not None

    def status(self) -> FloatingStatus:
        return _status(self.address, self.device, self.holder, [self.me, *self.peers])


def _status(address: str, device: str, holder: Peer | None, nodes: Iterable[Peer]) -> FloatingStatus:
    standbys = [node for node in nodes if node.role.is_ready and not node.role.holds]
    if holder is None:
        return FloatingStatus(address, device, None, tuple(node.id for node in standbys))
    drained = replace(holder.role.fitness, is_drained=True)
    as_good = (node for node in standbys if why_hand_over(drained, replace(node.role.fitness, is_drained=False)))
    return FloatingStatus(address, device, holder.id, tuple(node.id for node in as_good))


def of_other_lans(entries: Iterable[Entry], members: Mapping[NodeId, Member], own: Collection[str]) -> Iterator[FloatingStatus]:
    """The addresses that only other nodes have in their configuration, as their entries tell."""
    by_address: defaultdict[str, dict[NodeId, bytes]] = defaultdict(dict)
    for entry in entries:
        if (address := entry.key.removeprefix(PREFIX)) not in own:
            by_address[address][entry.owner] = entry.value
    for address, values in by_address.items():
        others = Peers()
        others.follow(values, members)
        if others.running:
            holder = next((peer for peer in others.running if peer.role.holds), None)
            yield _status(address, "", holder, others.running)


def problems(view: View) -> Iterator[tuple[str, str]]:
    """The problems of one address, each with a word for its cause that stays the same while it lasts."""
    address = view.address
    if view.fault:
        yield "fault", f"this node cannot hold {address}: {view.fault}"
    if view.has_stranger:
        yield "stranger", _stranger(view)
        return
    if view.is_cut_off:
        yield "cut off", _cut_off(view)
    if view.wrong_answerer is not None:
        yield "answers", _answers(view, view.wrong_answerer.name)
    if not view.has_vip:
        yield "no vip", f"no node holds {address}, because no VIP has it. Add one, such as tcp://{format_endpoint(address, 80)}"
        return
    if len(view.claimants) > 1:
        names = abbreviate(sorted(peer.name for peer in view.claimants))
        yield "two", f"{address} has {len(view.claimants)} holders, {names}. Repair the LAN between them, and one will let go"
    elif view.holder is None and not (view.fault or view.is_cut_off):
        yield "none", f"no node holds {address}, so outside clients are not served. See the other problems of each node"
    for obstacle in view.obstacles:
        if view.me.role.holds:
            yield obstacle, f"this node holds {address}, but outside clients may not be served: {obstacle}"
        else:
            yield obstacle, f"this node could not serve outside clients if it had to take {address} over: {obstacle}"
    yield from _of_holder(view)


def _of_holder(view: View) -> Iterator[tuple[str, str]]:
    holder = view.holder
    if holder is None:
        return
    fitness = holder.role.fitness
    where = "" if holder is view.me else f" on {holder.name}"
    if holder is not view.me and not fitness.forwards:
        yield "holder", f"{holder.name} holds {view.address}, but does not forward. For the fix, type{where}: minuteman status"
    elif fitness.broken and not (holder is view.me and view.obstacles):
        services = abbreviate(sorted(fitness.broken))
        text = f"{holder.name} holds {view.address}, but {services} does not work through it"
        yield "holder", f"{text}. For the cause, type{where}: minuteman trace {min(fitness.broken)}"


def _stranger(view: View) -> str:
    if view.me.role.is_used_by_other:
        who = "another program has given it to this host"
    elif view.owner is not None:
        who = f"another program has given it to the host {view.owner.name}"
    else:
        assert view.answerer is not None  # there is a stranger
        who = f"the machine {view.answerer.hex(':')} on {view.device} answers for it, and is no known node of this cluster"
    return (
        f"no node takes {view.address}, because {who}. Remove it there, as by stopping keepalived, or put a free address into "
        "host.floating"
    )


def _answers(view: View, name: str) -> str:
    assert view.answerer is not None  # the node is known by it
    return (
        f"{name} answers for {view.address} without holding it, from {view.answerer.hex(':')}, so clients may go astray. On "
        f"{name}, find the device with that MAC address, and type: sysctl -w net.ipv4.conf.DEVICE.arp_ignore=1"
    )


def _cut_off(view: View) -> str:
    if view.link_fault:
        return (
            f"this node cannot hold {view.address}, because {view.link_fault}. Check the cable and the device's configuration"
        )
    nobody = "nobody" if view.gateway is None else f"nobody, not even the gateway {view.gateway}"
    return f"this node cannot watch {view.address}: on {view.device} it hears {nobody}. Check the link and the switch's port"
