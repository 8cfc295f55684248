"""Random histories of a LAN with floating addresses, and what must be true after them. Pure."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from pyminuteman.controller.floating.standby import WAIT_SECONDS
from pyminuteman.testing.simulation.seeds import seeded
from tests.simulation.worlds.lan import Lan, LanNode, Machine

PACKETS_MAX: Final = 14
"""In one second. Switches that inspect ARP shut a port at 15."""

Repair = Callable[[], None]
Fault = Callable[[LanNode], Repair]


def addresses_of(count: int) -> list[str]:
    """So many floating addresses."""
    return [f"192.0.2.{100 + number}" for number in range(count)]


def settled_lan(
    seed: int, nodes: int, addresses: int = 1, *, has_gateway: bool = True, wait_seconds: float = WAIT_SECONDS
) -> Lan:
    """A LAN with two clients, whose nodes have started within a second and have had time to elect."""
    lan = Lan(seed, has_gateway=has_gateway, wait_seconds=wait_seconds)
    for number in range(2):
        Machine(lan, f"c{number}")
    for _ in range(nodes):
        LanNode(lan, addresses_of(addresses))
        lan.run(lan.rng.uniform(0, 1 / nodes))
    lan.run(4 + addresses + lan.rng.random())
    return lan


def clients_of(lan: Lan) -> list[Machine]:
    """The machines whose caches are checked."""
    return [machine for machine in lan.machines if machine.name.startswith("c")]


def check_served(lan: Lan, addresses: Sequence[str]) -> None:
    """Each client's side of the LAN has one holder of each address, and the client's cache names it."""
    for client in clients_of(lan):
        for address in addresses:
            holders = [holder for holder in lan.holders(address) if holder.side == client.side]
            require(lan, len(holders) == 1, f"{address} is held by {holders}")
            cached = client.cache.get(address)
            require(lan, cached is holders[0], f"{client} sends {address} to {cached}, and {holders[0]} holds it")


def check_rates(lan: Lan) -> None:
    """No node has sent too many packets in any second."""
    for node in lan.nodes:
        require(lan, node.busiest <= PACKETS_MAX, f"{node} has sent {node.busiest} packets in a second")


def require(lan: Lan, is_true: bool, otherwise: str) -> None:
    """Fail with the story, unless something is true."""
    if not is_true:
        raise AssertionError("\n".join([*lan.story.last(), f"At {lan.now:.4f}, {otherwise}."]))


# Each fault begins at once, and returns its repair.


def _changed(machine: Machine, **values: object) -> Repair:
    def assign(these: dict[str, object]) -> None:
        for name, value in these.items():
            setattr(machine, name, value)

    before = {name: getattr(machine, name) for name in values}
    assign(values)
    return partial(assign, before)


def cannot_send(node: LanNode) -> Repair:
    """The node hears everything, and nobody hears it."""
    return _changed(node, can_send=False)


def cannot_receive(node: LanNode) -> Repair:
    """Everybody hears the node, and it hears nothing."""
    return _changed(node, can_receive=False)


def silent_link(node: LanNode) -> Repair:
    """The link loses all packets, and keeps its carrier."""
    return _changed(node, can_send=False, can_receive=False)


def no_carrier(node: LanNode) -> Repair:
    """The cable is pulled."""
    repair = _changed(node, has_carrier=False)
    node.wake()

    def plug_in() -> None:
        repair()
        node.wake()

    return plug_in


def drained(node: LanNode) -> Repair:
    """Every other node is fitter."""
    return _changed(node, handicap=50)


def not_serving(node: LanNode) -> Repair:
    """The node's kernel has none of the VIPs."""
    return _changed(node, served=frozenset())


def frozen(node: LanNode) -> Repair:
    """The daemon stands still, and the kernel goes on."""
    node.is_frozen = True
    return node.thaw


def killed(node: LanNode) -> Repair:
    """The daemon has gone, and the kernel goes on."""
    node.kill()
    return node.start


def dead(node: LanNode) -> Repair:
    """The host is off."""
    node.die()
    return node.start


def paused(node: LanNode) -> Repair:
    """The whole host stands still, and its clock goes on."""
    node.is_running = False
    return node.resume


def paused_with_clock(node: LanNode) -> Repair:
    """The whole host stands still, and so does its clock."""
    node.is_running = False
    since = node.lan.now
    return lambda: node.resume(node.lan.now - since)


def lease_deleted(node: LanNode) -> Repair:
    """Another program removes the addresses."""
    node.addresses.clear()
    node.wake()
    return node.wake


def split_off(node: LanNode) -> Repair:
    """The node and one client are on a side of their own."""
    pair = node, clients_of(node.lan)[0]
    node.side = pair[1].side = 1

    def heal() -> None:
        node.side = pair[1].side = 0

    return heal


FAULTS: Final[tuple[Fault, ...]] = (
    cannot_send, cannot_receive, silent_link, no_carrier, drained, not_serving, frozen, killed, dead, paused, paused_with_clock,
    lease_deleted, split_off,
)  # fmt: skip


def disturb(lan: Lan, faults: Sequence[tuple[Fault, LanNode]], seconds: float) -> None:
    """Let the faults begin one after the other, and end in any order. Each step takes up to so many seconds."""
    repairs = []
    for fault, node in faults:
        lan.tell(f"{fault.__name__} {node}")
        repairs.append((node, fault(node)))
        lan.run(seconds * lan.rng.random() ** 2)
    lan.rng.shuffle(repairs)
    for node, repair in repairs:
        lan.tell(f"repair {node}")
        repair()
        lan.run(seconds * lan.rng.random() ** 2)


def run_seed(seed: int) -> Lan:
    """Run a history of any faults, and check that the LAN recovers from it."""
    rng = seeded("lan faults", seed)
    addresses = addresses_of(rng.choice((1, 1, 1, 2, 3, 16)))
    nodes = rng.choice((1, 2, 2, 3, 3, 5, 8))
    wait_seconds = 2.0 if seed % 4 == 3 else WAIT_SECONDS
    lan = settled_lan(seed, nodes, len(addresses), has_gateway=rng.randrange(5) > 0, wait_seconds=wait_seconds)
    if lan.gateway is not None and rng.randrange(5) == 0:
        lan.tell("the gateway dies")
        lan.gateway.is_running = False
    lan.loss = rng.choice((0.0, 0.0, 0.05))
    for _ in range(3):
        holders = [node for node in lan.nodes if node.addresses]
        victims = dict.fromkeys([*holders[:1], rng.choice(lan.nodes), rng.choice(lan.nodes)][: rng.randint(1, 3)])
        disturb(lan, [(rng.choice(FAULTS), node) for node in victims], rng.choice((1.0, 4.0, 12.0)))
    lan.loss = 0.0
    for _ in range(14 + 2 * len(addresses)):
        lan.run(1.0)
        if not all(map(lan.holders, addresses)):  # a lone node without a gateway needs to hear somebody
            clients_of(lan)[0].look_up(addresses[0])
    check_served(lan, addresses)
    return lan


def run_calm_seed(seed: int) -> Lan:
    """Run a history in which the holder always answers, and check that nothing moves."""
    rng = seeded("calm lan", seed)
    addresses = addresses_of(rng.choice((1, 1, 1, 2, 3, 16)))
    lan = settled_lan(seed, rng.choice((2, 2, 3, 3, 5, 8)), len(addresses))
    lan.loss = rng.choice((0.0, 0.05))
    moves = len(lan.moves)
    for _ in range(6):
        node = rng.choice(lan.nodes)
        if node.addresses:
            disturb(lan, [(rng.choice((frozen, killed, lease_deleted)), node)], 4.0)
            lan.run(1.0)  # it renews the lease
        else:
            disturb(lan, [(rng.choice([fault for fault in FAULTS if fault is not split_off]), node)], 4.0)
    require(lan, len(lan.moves) == moves, "an address has moved")
    check_served(lan, addresses)
    return lan
