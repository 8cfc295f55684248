"""Operator overrides: drains and weights, kept in the store so that every node applies them. Pure.

An override is a last-writer-wins register named after its target (``drain/node/ID``, ``drain/backend/ADDRESS/PORT/VIP``,
``weight/...``); a VIP too long for a key is hashed. The value holds the full target, and author, time and reason.
An override by host name has the name's hash for the address, and ``named/`` before its key.

Undoing writes an undo record in its place, so that every node can report who undid it; :func:`forget` removes that later.

Writes raise :class:`~pyminuteman.kv.errors.StoreError` if the store fails; nothing is changed then, except by :func:`forget`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from itertools import chain
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

import msgpack

from pyminuteman._util.packing import packb
from pyminuteman.addresses import NodeId, is_host_name
from pyminuteman.controller.claims.entries import FAULTS_KEPT, FIELDS_MAX, parse_key, plain_key
from pyminuteman.kv.operations import KEY_MAX_BYTES, Assign, Kind, Remove, SharedKey, SharedValue
from pyminuteman.kv.store import Store
from pyminuteman.membership.records import MSGPACK_CAPS
from pyminuteman.vips.model import WEIGHT_MAX, Backend, BackendKey, canonical_name, check_port
from pyminuteman.vips.resolution import Adjustments, BackendTarget

DRAIN: Final = "drain/"
WEIGHT: Final = "weight/"
_NAMED: Final = "named/"
"""Overrides by host name have their own prefix, because stored ones are found there."""
PREFIXES: Final = (DRAIN, WEIGHT, _NAMED)
_NODE: Final = f"{DRAIN}node/"
_BACKEND: Final = f"{DRAIN}backend/"
_VERSION: Final = 1
_ON: Final = " on "
_TEXT_MAX: Final = 500
_VALUE_MAX_BYTES: Final = 8192  # more than _packed makes: two texts of 500 characters, and the name of a VIP
_FORGET_BATCH: Final = 100
_MAX_TIME: Final = 253_402_300_800.0  # the year 10000, which no RFC 3339 time has
T = TypeVar("T")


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


OverrideTarget: TypeAlias = NodeId | BackendTarget
"""A node with all its backends; or a backend, behind one VIP or (with None) behind all."""


@dataclass(frozen=True, slots=True)
class Overrides:
    """All current overrides.

    Attributes:
        undone: Recent undo records, by key name. They have no effect.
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
    ) -> Adjustments:
        """The overrides as they apply to backends, given the addresses of each node and of each host name."""
        agents = frozenset(chain.from_iterable(map(agents_of, self.node_drains)))
        weights = {target: weight for target, (weight, _) in by_address(self.weights, keys_of).items()}
        cut = {target: drain for target, drain in self.backend_drains.items() if drain.cuts}
        return Adjustments(
            drained=frozenset(by_address(self.backend_drains, keys_of)),
            drained_agents=agents,
            weights=weights,
            cut=frozenset(by_address(cut, keys_of)),
            cut_agents=frozenset(
                chain.from_iterable(agents_of(node) for node, drain in self.node_drains.items() if drain.cuts)
            ),
        )


def by_address(
    overrides: Mapping[BackendTarget, T], keys_of: Callable[[BackendKey], Iterable[BackendKey]]
) -> dict[BackendTarget, T]:
    """Add the present addresses of the overrides by name. One that was given for the address itself wins."""
    targets = sorted(overrides, key=lambda target: target[1])  # so that all nodes choose alike between two names of an address
    found: dict[BackendTarget, T] = {}
    for vip, called in targets:
        for key in keys_of(called):
            found[vip, key] = overrides[vip, called]
    found.update(overrides)
    return found


def is_weight(name: str) -> bool:
    """Whether a key is that of a weight, and not of a drain."""
    return name.removeprefix(_NAMED).startswith(WEIGHT)


def stored_overrides(shared: Callable[[str], Mapping[SharedKey, SharedValue]]) -> Overrides:
    """Read all overrides. ``shared`` gives the store's shared values under a prefix."""
    values: dict[SharedKey, SharedValue] = {}
    for prefix in PREFIXES:
        values.update(shared(prefix))
    return read_overrides(values)


def read_overrides(shared: Mapping[SharedKey, SharedValue]) -> Overrides:
    """Decode the overrides among shared values. Never raises, whatever other nodes wrote."""
    node_drains: dict[NodeId, Override] = {}
    backend_drains: dict[BackendTarget, Override] = {}
    weights: dict[BackendTarget, tuple[int, Override]] = {}
    undone: dict[str, tuple[OverrideTarget, Override]] = {}
    malformed = 0
    faults: list[tuple[str, str]] = []
    for key, value in shared.items():
        if key.kind is not Kind.REGISTER or not key.name.startswith(PREFIXES):
            continue
        try:
            record = _read(value)
            target = _target_of(key.name, record)
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            malformed += 1
            if malformed <= FAULTS_KEPT:
                faults.append((key.name, str(error)[:200]))
            continue
        if record.undone:
            undone[key.name] = target, record.override
        elif isinstance(target, NodeId):
            node_drains[target] = replace(record.override, cuts=record.weight is not None)
        elif record.weight is None or not is_weight(key.name):
            backend_drains[target] = replace(record.override, cuts=record.weight is not None)
        else:
            weights[target] = record.weight, record.override
    return Overrides(node_drains, backend_drains, weights, undone, malformed, tuple(faults))


async def drain(store: Store, target: OverrideTarget, *, by: str, reason: str, at: float) -> None:
    """Take a node, or a backend behind one VIP or (None) all, out of service."""
    await store.update(drain_key(target), Assign(_packed(target, Override(by, at, reason), None)))


async def cut(store: Store, target: OverrideTarget, *, by: str, reason: str, at: float) -> None:
    """Like :func:`drain`, and end the connections that are left."""
    await store.update(drain_key(target), Assign(_packed(target, Override(by, at, reason), 0)))


async def undrain(store: Store, target: OverrideTarget, *, by: str, reason: str, at: float) -> None:
    """Undo a drain, if there is one."""
    await _undo(store, drain_key(target), target, Override(by, at, reason))


async def set_weight(store: Store, target: BackendTarget, weight: int, *, by: str, reason: str, at: float) -> None:
    """Give a backend this weight in place of its source's. Raises InvalidVIPError unless it is 0 to 65535."""
    Adjustments(weights={target: weight})  # validates the weight; readers would reject an invalid one
    await store.update(_weight_key(target), Assign(_packed(target, Override(by, at, reason), weight)))


async def clear_weight(store: Store, target: BackendTarget, *, by: str, reason: str, at: float) -> None:
    """Remove a backend's weight override, if there is one."""
    await _undo(store, _weight_key(target), target, Override(by, at, reason))


async def forget(store: Store, *, before: float) -> None:
    """Remove a batch of undo records older than ``before``, in seconds of the epoch. A failure may leave it half done."""
    overrides = stored_overrides(store.shared)
    names = [name for name, (_, override) in overrides.undone.items() if override.at < before]
    for name in names[:_FORGET_BATCH]:
        await store.update(SharedKey.register(name), Remove())


async def _undo(store: Store, key: SharedKey, target: OverrideTarget, override: Override) -> None:
    current = store.shared(key.name).get(key)
    if current is not None and not _is_undone(current):
        await store.update(key, Assign(_packed(target, override, None, undone=True)))


def _packed(target: OverrideTarget, override: Override, weight: int | None, *, undone: bool = False) -> bytes:
    plain_target: list[Any] | None = None
    if not isinstance(target, NodeId):
        vip, backend = target
        plain_target = [None if vip is None else plain_key(vip), backend.address, backend.port]
    fields = [override.by[:_TEXT_MAX], override.at, override.reason[:_TEXT_MAX], weight, plain_target, _VERSION]
    if undone:
        fields.append(True)
    return packb(fields)


def drain_key(target: OverrideTarget) -> SharedKey:
    """The key of a drain."""
    if isinstance(target, NodeId):
        return SharedKey.register(f"{_NODE}{target}")
    return SharedKey.register(_name(_BACKEND, target))


def _weight_key(target: BackendTarget) -> SharedKey:
    return SharedKey.register(_name(WEIGHT, target))


def _name(prefix: str, target: BackendTarget) -> str:
    vip, backend = target
    host = backend.address
    if is_host_name(host):
        prefix, host = _NAMED + prefix, _hashed(host)  # a name alone may be as long as a key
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
    except (ValueError, TypeError, msgpack.UnpackException):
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
    if record.target is None or name != _name(prefix, record.target):
        raise ValueError("the value is of another backend")
    needs_weight = is_weight(name) and not record.undone
    if needs_weight and record.weight is None:
        raise ValueError("no weight")
    return record.target


def _backend(host: Any, port: Any) -> BackendKey:
    if isinstance(host, str) and is_host_name(host):
        check_port(port)
        return BackendKey(canonical_name(host), port)
    return Backend(host, port).key  # Backend validates address and port; BackendKey does not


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
        vip, address, port = plain_target[:3]
        target = (None if vip is None else parse_key(*vip), _backend(address, port))
    user, separator, host = by.rpartition(_ON)
    override = Override(user, float(at), reason, host) if separator else Override(by, float(at), reason)
    return _Record(override, weight, target, bool(undone))
