"""Operator overrides: drains and weights, kept in the store so that every node applies them. Pure.

An override is a last-writer-wins register named after its target (``drain/node/ID``, ``drain/backend/ADDRESS/PORT/VIP``,
``weight/...``); a VIP too long for a key is hashed. The value holds the full target, and author, time and reason.
An override by host name has the name's hash for the address, and ``named/`` before its key.

The override of a container is stored at the address that was given, and its value names the container. It moves to a key
below ``aside/`` if that address is needed for another override. Its fixed ports come last in the value, so 0.11.0 still
follows the container.

Undoing writes an undo record in its place, so that every node can report who undid it. :func:`prune` removes that later, and
:func:`make_room` does so early if the store is getting full.

Writes raise :class:`~pyminuteman.kv.errors.StoreError` if the store fails, and can be repeated.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from heapq import nsmallest
from itertools import chain
from typing import Any, Final, NamedTuple

import msgpack

from pyminuteman._util.packing import packb
from pyminuteman.addresses import NodeId, is_host_name
from pyminuteman.controller.claims.entries import FAULTS_KEPT, FIELDS_MAX, parse_key, plain_container, plain_key
from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.kv.errors import TooManyKeys
from pyminuteman.kv.operations import KEY_MAX_BYTES, Assign, Kind, Remove, SharedKey, SharedValue
from pyminuteman.kv.store import Changes, Store
from pyminuteman.membership.records import MSGPACK_CAPS
from pyminuteman.vips.choosing.containers import BoundKey, as_given, containers_of, fixed_ports_of, orders_meant
from pyminuteman.vips.model import WEIGHT_MAX, Backend, BackendKey, ContainerKey, VIPKey, canonical_name, check_port
from pyminuteman.vips.resolution import Adjustments, BackendTarget

DRAIN: Final = "drain/"
WEIGHT: Final = "weight/"
_NAMED: Final = "named/"
"""Overrides by host name have their own prefix, because stored ones are found there."""
_ASIDE: Final = "aside/"
PREFIXES: Final = (DRAIN, WEIGHT, _NAMED, _ASIDE)
_UNDONE_SECONDS: Final = 3600.0
"""How long undo records stay in the store, for nodes that see them late."""
_FULL_SHARE: Final = 0.8
"""Undo records may fill the store up to this share of its cap. The rest is for its other writers, and for concurrent ones."""
_NODE: Final = f"{DRAIN}node/"
_BACKEND: Final = f"{DRAIN}backend/"
_VERSION: Final = 1
_ON: Final = " on "
_TEXT_MAX: Final = 500
_VALUE_MAX_BYTES: Final = 8192  # more than _packed makes: two texts of 500 characters, a VIP and a few containers
_MAX_TIME: Final = 253_402_300_800.0  # the year 10000, which no RFC 3339 time has


@dataclass(frozen=True, slots=True)
class Override:
    """The author, time and reason of an override. ``at`` is in seconds of the epoch, and ``host`` is where it was given."""

    by: str
    at: float
    reason: str = ""
    host: str = ""
    cuts: bool = False
    """Whether a drain ends the connections that are left.

    It is encoded as a weight, because stored drains have it in that form.
    """

    @property
    def author(self) -> str:
        """``alice on web1``."""
        return given_on(self.by, self.host)


def given_on(by: str, host: str) -> str:
    """An author with the host. They are one text, because stored overrides have a single field for both."""
    return f"{by}{_ON}{host}" if host else by


type OverrideTarget = NodeId | BackendTarget
"""A node with all its backends; or a backend, behind one VIP or (with None) behind all."""
type BackendsAt = Callable[[BackendKey], Iterable[tuple[VIPKey, Backend]]]
"""Returns the backends at an address and port, each with its VIP."""


@dataclass(frozen=True, slots=True)
class Overrides:
    """All current overrides.

    Attributes:
        undone: The undo records, by key name. They have no effect.
        malformed: The number of unreadable overrides, which are ignored.
        faults: Name and reason of some of these, :data:`FAULTS_KEPT` at most.
    """

    node_drains: Mapping[NodeId, Override] = field(default_factory=dict)
    backend_drains: Mapping[BackendTarget, Override] = field(default_factory=dict)
    weights: Mapping[BackendTarget, tuple[int, Override]] = field(default_factory=dict)
    undone: Mapping[str, tuple[OverrideTarget, Override]] = field(default_factory=dict)
    malformed: int = 0
    faults: tuple[tuple[str, str], ...] = ()

    @property
    def drains(self) -> dict[OverrideTarget, Override]:
        return dict(chain(self.node_drains.items(), self.backend_drains.items()))

    def adjustments(
        self,
        agents_of: Callable[[NodeId], Iterable[str]],
        keys_of: Callable[[BackendKey], Iterable[BackendKey]] = lambda key: (key,),
        backends_at: BackendsAt = lambda _key: (),
    ) -> Adjustments:
        """The overrides as they apply to backends, given the addresses of each node, host name and container."""
        agents = frozenset(chain.from_iterable(map(agents_of, self.node_drains)))
        weights = {target: weight for target, (weight, _) in by_address(self.weights, keys_of, backends_at).items()}
        cut = {target: drain for target, drain in self.backend_drains.items() if drain.cuts}
        return Adjustments(
            drained=frozenset(by_address(self.backend_drains, keys_of, backends_at)),
            drained_agents=agents,
            weights=weights,
            cut=frozenset(by_address(cut, keys_of, backends_at)),
            cut_agents=frozenset(
                chain.from_iterable(agents_of(node) for node, drain in self.node_drains.items() if drain.cuts)
            ),
        )


def by_address[T](
    overrides: Mapping[BackendTarget, T], keys_of: Callable[[BackendKey], Iterable[BackendKey]], backends_at: BackendsAt
) -> dict[BackendTarget, T]:
    """Add the present addresses of the overrides by name. One that was given for the address itself wins.

    Those of containers are listed under each container, and under the other backends that they cover.
    """
    targets = sorted(overrides, key=_rank)
    found: dict[BackendTarget, T] = {}
    plain: dict[BackendTarget, T] = {}
    for vip, called in targets:
        override = overrides[vip, called]
        if isinstance(called, BoundKey):
            found |= dict.fromkeys(_covered(vip, called, keys_of, backends_at), override)
        else:
            found |= {(vip, key): override for key in keys_of(called)}
            plain[vip, called] = override
    return found | plain


def _rank(target: BackendTarget) -> tuple[int, BackendKey, bool, list[list[Any]]]:
    """The higher one wins, so that all nodes choose alike between two names of an address.

    Of two overrides of one container, that with fewer containers is the later one, or it would have been ended.
    """
    vip, called = target
    return -len(containers_of(called)), as_given(called), vip is not None, _plain_containers(called)


def _covered(
    only: VIPKey | None, called: BoundKey, keys_of: Callable[[BackendKey], Iterable[BackendKey]], backends_at: BackendsAt
) -> Iterator[BackendTarget]:
    """The rules are those of :mod:`pyminuteman.vips.choosing.containers`."""
    yield from ((only, container) for container in called.containers)
    yield from ((only, key) for key in called.fixed_ports)  # also while it is empty, or the next container would get clients
    for key in {as_given(called), *chain.from_iterable(map(keys_of, called.containers))}:
        for vip, backend in backends_at(key):
            if backend.container is None and only in {None, vip}:
                yield vip, key


def drain_meant(target: OverrideTarget, drains: Mapping[OverrideTarget, Override]) -> OverrideTarget:
    """The target of the drain that an operator means. That of a container may have been given at another address."""
    if isinstance(target, NodeId):
        return target
    times = {drained: drain.at for drained, drain in drains.items() if not isinstance(drained, NodeId)}
    return next(iter(orders_meant(target, times)), target)


def is_weight(name: str) -> bool:
    """Whether a key is that of a weight, and not of a drain."""
    return name.removeprefix(_NAMED).removeprefix(_ASIDE).startswith(WEIGHT)


class OverrideReader:
    """Follows the overrides in a store, and decodes only those that change. Never raises, whatever other nodes wrote."""

    def __init__(self) -> None:
        self.overrides = Overrides()
        self._values: dict[SharedKey, SharedValue] = {}
        self._in_force: dict[str, tuple[OverrideTarget, _Record]] = {}
        self._undone: dict[str, tuple[OverrideTarget, Override]] = {}
        self._faults: dict[str, str] = {}

    def update(self, store: StoreReader, changes: Changes) -> None:
        """Read what has changed. ``overrides`` stays the same object if none of them has."""
        if not changes.everything:
            self.take({key: store.read(key) for key in changes.shared if key.name.startswith(PREFIXES)})
            return
        values: dict[SharedKey, SharedValue | None] = dict.fromkeys(self._values)
        for prefix in PREFIXES:
            values.update(store.shared(prefix))
        self.take(values)

    def take(self, values: Mapping[SharedKey, SharedValue | None]) -> None:
        """Take these shared values, of which None is a removed one."""
        changed = [key for key, value in values.items() if _is_override(key) and value != self._values.get(key)]
        for key in changed:
            self._replace(key, values[key])
        if changed:
            self.overrides = self._gathered()

    def _replace(self, key: SharedKey, value: SharedValue | None) -> None:
        for known in self._in_force, self._undone, self._faults:
            known.pop(key.name, None)
        if value is None:
            del self._values[key]
            return
        self._values[key] = value
        try:
            record = _read(value)
            target = _target_of(key.name, record)
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            self._faults[key.name] = str(error)[:200]
            return
        if record.undone:
            self._undone[key.name] = target, record.override
            return
        cuts = record.weight is not None and not is_weight(key.name)
        self._in_force[key.name] = target, record._replace(override=replace(record.override, cuts=cuts))

    def _gathered(self) -> Overrides:
        node_drains: dict[NodeId, Override] = {}
        backend_drains: dict[BackendTarget, Override] = {}
        weights: dict[BackendTarget, tuple[int, Override]] = {}
        for name in sorted(self._in_force):  # all nodes list them alike, in whatever order they arrived
            target, record = self._in_force[name]
            if isinstance(target, NodeId):
                node_drains[target] = record.override
            elif record.weight is None or record.override.cuts:
                backend_drains[target] = record.override
            else:
                weights[target] = record.weight, record.override
        faults = tuple(nsmallest(FAULTS_KEPT, self._faults.items()))
        return Overrides(node_drains, backend_drains, weights, self._undone.copy(), len(self._faults), faults)


def _is_override(key: SharedKey) -> bool:
    return key.kind is Kind.REGISTER and key.name.startswith(PREFIXES)


def read_overrides(shared: Mapping[SharedKey, SharedValue]) -> Overrides:
    """Decode the overrides among shared values. Never raises, whatever other nodes wrote."""
    reader = OverrideReader()
    reader.take(shared)
    return reader.overrides


type _Runs = Callable[[ContainerKey], bool]


def _nowhere(_container: ContainerKey) -> bool:
    return False


async def drain(store: Store, target: OverrideTarget, *, by: str, reason: str, at: float, runs: _Runs = _nowhere) -> None:
    """Take a node, or a backend behind one VIP or (None) all, out of service. ``runs`` says if a container is a backend."""
    await _set(store, _BACKEND, target, Override(by, at, reason), None, runs=runs)


async def cut(store: Store, target: OverrideTarget, *, by: str, reason: str, at: float, runs: _Runs = _nowhere) -> None:
    """Like :func:`drain`, and end the connections that are left."""
    await _set(store, _BACKEND, target, Override(by, at, reason), 0, runs=runs)


async def undrain(store: Store, target: OverrideTarget, *, by: str, reason: str, at: float, also_unseen: bool = False) -> None:
    """Undo a drain, if there is one. With ``also_unseen``, that includes one that has not reached this node yet."""
    await _undo(store, _BACKEND, target, Override(by, at, reason), also_unseen=also_unseen)


async def set_weight(
    store: Store, target: BackendTarget, weight: int, *, by: str, reason: str, at: float, runs: _Runs = _nowhere
) -> None:
    """Give a backend this weight in place of its source's. Raises InvalidVIPError unless it is 0 to 65535."""
    Adjustments(weights={target: weight})  # validates the weight; readers would reject an invalid one
    await _set(store, WEIGHT, target, Override(by, at, reason), weight, runs=runs)


async def clear_weight(
    store: Store, target: BackendTarget, *, by: str, reason: str, at: float, also_unseen: bool = False
) -> None:
    """Remove a backend's weight override, if there is one. ``also_unseen`` is as for :func:`undrain`."""
    await _undo(store, WEIGHT, target, Override(by, at, reason), also_unseen=also_unseen)


async def prune(store: Store, undone: Mapping[str, tuple[OverrideTarget, Override]], now: float) -> None:
    """Remove those of these undo records that have served their time. ``now`` is in seconds of the epoch."""
    await _remove_undone(store, [name for name, (_, override) in undone.items() if override.at < now - _UNDONE_SECONDS])


async def make_room(store: Store, undone: Mapping[str, tuple[OverrideTarget, Override]]) -> None:
    """Remove the earliest of these undo records if the store is getting full, so that they never keep an override out.

    They stay otherwise, because one of them may still have to end a drain that has not reached this node.
    """
    surplus = 1 + int(store.metrics()["store_shared_values"]) - int(_FULL_SHARE * store.limits.shared_keys_max)
    if surplus > 0:
        await _remove_undone(store, nsmallest(surplus, undone, key=lambda name: undone[name][1].at))


async def _remove_undone(store: Store, names: Iterable[str]) -> None:
    for name in names:
        key = SharedKey.register(name)
        value = store.read(key)
        if value is not None and _is_undone(value):  # it may have been drained again since
            await store.update(key, Remove())


async def _set(store: Store, kind: str, target: OverrideTarget, override: Override, weight: int | None, *, runs: _Runs) -> None:
    """``kind`` is the prefix of drains or of weights."""
    key, value = _key(kind, target), _packed(target, override, weight)
    if isinstance(target, NodeId):
        await store.update(key, Assign(value))
        return
    vip, called = target
    outdated = []
    narrowed: dict[SharedKey, bytes] = {}
    for other_vip, other in _times(store, kind, target):
        if other_vip != vip or not isinstance(other, BoundKey):
            continue
        other_key = _key(kind, (vip, other))
        has_its_port = as_given(called) in other.fixed_ports
        is_outdated = _is_outdated(other, called, runs, has_same_key=other_key == key)
        if other.fixed_ports and not has_its_port:
            if other.containers and is_outdated:  # its container has moved, and its port may have another one by now
                narrowed[other_key] = _for_target(store.read(other_key), (vip, replace(other, containers=frozenset())))
        elif other_key == key and not is_outdated:
            aside = _key(kind, (vip, replace(other, is_set_aside=True)))
            await _copy(store, key, aside)  # first, so that its container is never without it
        elif other_key != key and is_outdated:
            outdated.append((vip, other))
    await store.update(key, Assign(value))
    for earlier in outdated:  # a container has one drain and one weight, at whichever of its addresses they were given
        await store.update(_key(kind, earlier), Assign(_packed(earlier, override, None, undone=True)))
    for other_key, of_ports in narrowed.items():
        await store.update(other_key, Assign(of_ports))


def _is_outdated(order: BoundKey, called: BackendKey, runs: _Runs, *, has_same_key: bool) -> bool:
    """Whether a new order leaves nothing for which an earlier one is needed."""
    left = order.containers - containers_of(called)
    if as_given(called) not in order.fixed_ports:
        return not left
    if not has_same_key:
        return True  # it cannot be set aside, and would go on holding the port
    return not any(map(runs, left))


def _for_target(value: SharedValue | None, target: BackendTarget) -> bytes:
    """A stored override with another target."""
    assert value is not None, "it has just been decoded"
    record = _read(value)
    return _packed(target, replace(record.override, by=record.override.author), record.weight, undone=record.undone)


async def _copy(store: Store, source: SharedKey, destination: SharedKey) -> None:
    value = store.read(source)
    assert isinstance(value, bytes), "it has just been decoded"
    await store.update(destination, Assign(value))


async def _undo(store: Store, kind: str, target: OverrideTarget, override: Override, *, also_unseen: bool) -> None:
    meant: Sequence[OverrideTarget] = [] if isinstance(target, NodeId) else orders_meant(target, _times(store, kind, target))
    for ended in meant:
        await store.update(_key(kind, ended), Assign(_packed(ended, override, None, undone=True)))
    if meant:
        return
    key, record = _key(kind, target), Assign(_packed(target, override, None, undone=True))
    current = store.read(key)
    if current is not None and not _is_undone(current):
        await store.update(key, record)
    elif also_unseen:
        # Of two writes that have not seen each other, the later one wins. A full store is no reason to fail for this.
        with suppress(TooManyKeys):
            await store.update(key, record)


def _times(store: Store, kind: str, target: BackendTarget) -> dict[BackendTarget, float]:
    """When the present drains or weights were given that may have the target's address, or one of its containers."""
    vip, called = target
    related = store.shared(_ASIDE + kind)
    key = _key(kind, (vip, as_given(called)))
    if (at_address := store.read(key)) is not None:
        related[key] = at_address
    # A search in the encoded values spares the decoding of all others.
    wanted = [packb(container.name) for container in containers_of(called)]
    if isinstance(called, BoundKey):
        wanted.append(packb([called.address, called.port]))
    for text in wanted:
        related |= {key: value for key, value in store.shared(kind).items() if isinstance(value, bytes) and text in value}
    overrides = read_overrides(related)
    if kind == WEIGHT:
        return {target: override.at for target, (_, override) in overrides.weights.items()}
    return {target: override.at for target, override in overrides.backend_drains.items()}


def _packed(target: OverrideTarget, override: Override, weight: int | None, *, undone: bool = False) -> bytes:
    plain_target: list[Any] | None = None
    if not isinstance(target, NodeId):
        vip, backend = target
        plain_target = [None if vip is None else plain_key(vip), backend.address, backend.port]
        if isinstance(backend, BoundKey):
            plain_target.append(_plain_containers(backend))
        if fixed := fixed_ports_of(backend):
            plain_target.append([[port.address, port.port] for port in sorted(fixed)])
    fields = [override.by[:_TEXT_MAX], override.at, override.reason[:_TEXT_MAX], weight, plain_target, _VERSION]
    if undone:
        fields.append(True)
    return packb(fields)


def _plain_containers(called: BackendKey) -> list[list[Any]]:
    return sorted(map(plain_container, containers_of(called)))


def drain_key(target: OverrideTarget) -> SharedKey:
    """The key of a drain."""
    return _key(_BACKEND, target)


def weight_key(target: OverrideTarget) -> SharedKey:
    """The key of a backend's weight."""
    return _key(WEIGHT, target)


def _key(kind: str, target: OverrideTarget) -> SharedKey:
    return SharedKey.register(f"{_NODE}{target}" if isinstance(target, NodeId) else _name(kind, target))


def _name(prefix: str, target: BackendTarget) -> str:
    vip, backend = target
    host = backend.address
    if is_host_name(host):
        prefix, host = _NAMED + prefix, _hashed(host)  # a name alone may be as long as a key
    elif isinstance(backend, BoundKey) and backend.is_set_aside:
        prefix, host = _ASIDE + prefix, _hashed(packb([host, _plain_containers(backend)]).hex())
    head = f"{prefix}{host}/{backend.port}/"
    text = "*" if vip is None else str(vip)
    if len((head + text).encode()) > KEY_MAX_BYTES:
        text = _hashed(text)
    return head + text


def _hashed(text: str) -> str:
    return "#" + blake2b(text.encode(), digest_size=16).hexdigest()


def _is_undone(value: SharedValue) -> bool:
    try:
        return _read(value).undone
    except ValueError, TypeError, msgpack.UnpackException:
        return False


class _Record(NamedTuple):
    override: Override
    weight: int | None
    target: BackendTarget | None
    undone: bool


def _target_of(name: str, record: _Record) -> OverrideTarget:
    if name.startswith(_NODE):
        node = NodeId.parse(name.removeprefix(_NODE))
        if name != f"{_NODE}{node}":
            raise ValueError("the node id is not in canonical form")  # or undrain would not find it
        return node
    prefix = WEIGHT if is_weight(name) else _BACKEND
    target = record.target
    if target is not None and isinstance(target[1], BoundKey) and name.startswith(_ASIDE):
        # 0.11.0 also sets an override of a fixed port aside, when a later one takes that port.
        target = target[0], replace(target[1], is_set_aside=True, fixed_ports=frozenset())
    if target is None or name != _name(prefix, target):
        raise ValueError("the value is of another backend")
    needs_weight = is_weight(name) and not record.undone
    if needs_weight and record.weight is None:
        raise ValueError("no weight")
    return target


def _backend(host: Any, port: Any, containers: Any = None, fixed: Any = None, *_later: Any) -> BackendKey:
    if isinstance(host, str) and is_host_name(host):
        check_port(port)
        return BackendKey(canonical_name(host), port)
    key = Backend(host, port).key  # Backend validates address and port; BackendKey does not
    ports = frozenset(Backend(address, number).key for address, number in fixed or ())
    if isinstance(containers, list) and (containers or ports):
        return BoundKey(key.address, key.port, frozenset(ContainerKey(*plain) for plain in containers), fixed_ports=ports)
    return key


def _read(value: SharedValue) -> _Record:
    if not isinstance(value, bytes):
        raise TypeError("no register")
    if len(value) > _VALUE_MAX_BYTES:
        raise ValueError("too long")
    plain = msgpack.unpackb(value, max_array_len=FIELDS_MAX, **MSGPACK_CAPS)
    by, at, reason, weight, plain_target, _version, *rest = plain
    has_texts = isinstance(by, str) and isinstance(reason, str)
    has_time = type(at) in {int, float}  # isinstance would let a bool pass
    if not (has_texts and has_time):
        raise TypeError("invalid author, reason or time")
    if not 0 <= at < _MAX_TIME:  # also rejects NaN
        raise ValueError("the time is out of range")
    is_valid_weight = type(weight) is int and 0 <= weight <= WEIGHT_MAX
    if weight is not None and not is_valid_weight:
        raise ValueError("invalid weight")
    undone = rest[0] if rest else None  # further fields come from later versions
    if not isinstance(undone, bool | None):
        raise TypeError("invalid undo flag")
    target = None
    if plain_target is not None:
        vip, *backend = plain_target
        target = (None if vip is None else parse_key(*vip), _backend(*backend))
    user, separator, host = by.rpartition(_ON)
    override = Override(user, float(at), reason, host) if separator else Override(by, float(at), reason)
    return _Record(override, weight, target, bool(undone))
