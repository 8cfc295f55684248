"""Member records and their wire form.

Pure. Only its owner creates a record. It is versioned by (epoch, version) and flooded as bytes, so known versions are not
decoded and forwarding does not re-encode.
"""

import re
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from hashlib import blake2b
from itertools import pairwise
from operator import ge
from struct import Struct
from typing import Any, Final, NamedTuple, NoReturn

import msgpack

from pyminuteman._util.packing import packb
from pyminuteman.addresses import Endpoint, NodeId, parse_address
from pyminuteman.membership.errors import LocalProtocolError, RemoteProtocolError

NAME_MAX_BYTES: Final = 64
"""Longest name of a node, in UTF-8."""
BODY_MAX_BYTES: Final = 8192
ACCUSED_MAX: Final = 16
VERSION_LAYOUT: Final = Struct(">16sQQ")
"""The wire form of a :class:`Version`."""
_NEIGHBOURS_MAX: Final = 64
ADDRESSES_MAX: Final = 16
TAGS_MAX: Final = 64
_KEYS_MAX: Final = 16
_TEXT_MAX_BYTES: Final = 4096
_MULTICAST_V4: Final = 224  # and what is above it: reserved, and broadcast
_MULTICAST_V6: Final = 0xFF
_PROTOCOL_MAX: Final = 255  # a byte of each payload
_FIELDS_MIN: Final = 9
_CONTROL: Final = re.compile("[\0-\x1f\x7f-\x9f]")
"""Characters banned from names and tags, which are shown on terminals. Not ``isprintable``: that depends on Python's Unicode
version, and would reject nodes for being newer."""
_RELEASE: Final = re.compile("[0-9A-Za-z.+!_-]{1,64}")
"""The characters of a Python package's version. All of them are safe to show on a terminal."""
_ID: Final = re.compile(b".{%d}" % NodeId.SIZE, re.DOTALL)

shared_id: Final = lru_cache(maxsize=4096)(NodeId)
"""Interns the ids of received records: that saves memory, and dictionaries find them without hashing or comparing."""


def _refuse(*_value: object) -> NoReturn:
    raise ValueError("a map or an extension")


MSGPACK_CAPS: Final[dict[str, Any]] = {
    "max_map_len": 0,
    "max_ext_len": 0,
    "object_hook": _refuse,  # a length of 0 lets the empty ones through
    "ext_hook": _refuse,
    "strict_map_key": True,
    "raw": False,
}
"""MessagePack options for untrusted input: no maps and no extension types."""


class MemberState(IntEnum):
    """The state that a node declares for itself, regardless of its reachability."""

    ALIVE = 0
    LEFT = 1


class Version(NamedTuple):
    """A record's version. For each owner, the highest (epoch, version) wins."""

    id: NodeId
    epoch: int
    version: int


class EncodedRecord(NamedTuple):
    """A record in wire form: owner, version and undecoded body."""

    id: NodeId
    epoch: int
    version: int
    body: bytes

    @property
    def hash(self) -> int:
        """A 64-bit hash of (id, epoch, version), the same on every machine. Tables are compared by the sum of these."""
        return int.from_bytes(blake2b(b"%b%d.%d" % (self.id, self.epoch, self.version), digest_size=8).digest(), "big")


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """The description that a node publishes of itself.

    Attributes:
        id: The node's id.
        epoch: Its incarnation, which increases with each start. Based on wall-clock seconds, so a lost state file does no harm.
        version: Counts up with each change within the epoch.
        name: A label for people, up to 64 bytes of UTF-8. Two nodes should not share one.
        endpoint: The address and port of its membership protocol.
        addresses: Other addresses of this host, for mapping backends to nodes.
        tags: Metadata set by the operator, as (name, value) pairs.
        state: Alive, or left for good.
        neighbours: Its active view, sorted.
        accused: Nodes that it dropped as failed, sorted by id, each with the version known then. A later version refutes it.
        keys: Ids of the keys it holds. It seals with the first.
        protocol: Lowest and highest protocol version that it speaks.
        release: The version of pyminuteman that it runs, such as ``1.2.3``. None if that is not known.
    """

    id: NodeId
    epoch: int
    version: int
    name: str
    endpoint: Endpoint
    addresses: tuple[str, ...] = ()
    tags: tuple[tuple[str, str], ...] = ()
    state: MemberState = MemberState.ALIVE
    neighbours: tuple[NodeId, ...] = ()
    accused: tuple[Version, ...] = ()
    keys: tuple[bytes, ...] = ()
    protocol: tuple[int, int] = (1, 1)
    release: str | None = None

    def to_dict(self) -> dict[str, Any]:
        """The fields as plain values, which ``json.dumps`` accepts.

        Ids are hexadecimal, ``endpoint`` is a text, ``tags`` is a dictionary, and ``state`` is ``alive`` or ``left``.
        """
        return {
            "id": self.id.hex(),
            "epoch": self.epoch,
            "version": self.version,
            "name": self.name,
            "endpoint": str(self.endpoint),
            "addresses": list(self.addresses),
            "tags": dict(self.tags),
            "state": self.state.name.lower(),
            "neighbours": [node.hex() for node in self.neighbours],
            "accused": [{"id": node.hex(), "epoch": epoch, "version": version} for node, epoch, version in self.accused],
            "keys": [key.hex() for key in self.keys],
            "protocol": list(self.protocol),
            "release": self.release,
        }

    def encode(self) -> EncodedRecord:
        """Encode the record for the wire.

        Raises:
            LocalProtocolError: It exceeds the protocol's limits: a name above 64 bytes, or above 16 addresses, 64 tags,
                64 neighbours, 16 accused, 16 keys, or 8192 bytes in all.
        """
        for what, size, limit in (
            ("bytes of name", len(self.name.encode()), NAME_MAX_BYTES),
            ("addresses", len(self.addresses), ADDRESSES_MAX),
            ("tags", len(self.tags), TAGS_MAX),
            ("neighbours", len(self.neighbours), _NEIGHBOURS_MAX),
            ("accused", len(self.accused), ACCUSED_MAX),
            ("keys", len(self.keys), _KEYS_MAX),
        ):
            if size > limit:
                raise LocalProtocolError(f"a record with {size} {what}: the limit is {limit}")
        body = packb(
            (
                self.name,
                self.endpoint.packed,
                self.addresses,
                self.tags,
                int(self.state),
                b"".join(self.neighbours),
                b"".join([VERSION_LAYOUT.pack(*version) for version in self.accused]),
                self.keys,
                self.protocol,
                *(() if self.release is None else (self.release,)),
            )
        )
        if len(body) > BODY_MAX_BYTES:
            raise LocalProtocolError(f"a record of {len(body)} bytes: the limit is {BODY_MAX_BYTES}")
        return EncodedRecord(self.id, self.epoch, self.version, body)

    @classmethod
    def decode(cls, encoded: EncodedRecord) -> Record:
        """Decode a record, ignoring extra fields from later versions.

        Raises:
            RemoteProtocolError: It is malformed; nothing of it was used.
        """
        try:
            return cls._decode(encoded)
        except (ValueError, TypeError, IndexError, msgpack.UnpackException) as error:
            raise RemoteProtocolError(f"record of {encoded.id.short}: {error}") from None

    @classmethod
    def _decode(cls, encoded: EncodedRecord) -> Record:
        if len(encoded.body) > BODY_MAX_BYTES:
            raise ValueError(f"{len(encoded.body)} bytes")
        body = msgpack.unpackb(
            encoded.body,
            **MSGPACK_CAPS,
            max_array_len=TAGS_MAX + 1,
            max_str_len=_TEXT_MAX_BYTES,
            max_bin_len=BODY_MAX_BYTES,
        )
        if not isinstance(body, list) or len(body) < _FIELDS_MIN:
            raise ValueError("not enough fields")
        name, endpoint, addresses, tags, state, neighbours, accused, keys, protocol = body[:_FIELDS_MIN]
        if not isinstance(name, str) or len(name.encode()) > NAME_MAX_BYTES or not name or _CONTROL.search(name):
            raise ValueError("name")
        low, high, *_ = _items(protocol, TAGS_MAX)
        if not (type(low) is type(high) is int and 1 <= low <= high <= _PROTOCOL_MAX):  # type(), to exclude bool
            raise ValueError("protocol versions")
        if type(state) is not int:
            raise ValueError("state")
        if state == MemberState.LEFT and (neighbours or accused):
            raise ValueError("a LEFT record must have no neighbours or accusations")
        return cls(
            id=encoded.id,
            epoch=encoded.epoch,
            version=encoded.version,
            name=name,
            endpoint=unpack_endpoint(endpoint),
            addresses=tuple(_address(address) for address in _strings(addresses, ADDRESSES_MAX)),
            tags=tuple(_tag(*_strings(pair, 2)) for pair in _items(tags, TAGS_MAX)),
            state=MemberState(state),
            neighbours=_ids(neighbours),
            accused=_versions(accused),
            keys=tuple(_key(key) for key in _items(keys, _KEYS_MAX)),
            protocol=(low, high),
            release=_release(body[_FIELDS_MIN]) if len(body) > _FIELDS_MIN else None,
        )


@lru_cache(maxsize=4096)
def unpack_endpoint(packed: bytes) -> Endpoint:
    """Decode an endpoint received from a peer: a unicast address and a port.

    Raises:
        ValueError: Not an endpoint, or one that nobody can be reached at (port 0, an unspecified, multicast or broadcast
            address): a peer must not make us send there.
    """
    endpoint = Endpoint.unpack(packed)
    address = packed[:-2]
    if len(address) == 4:  # noqa: PLR2004 - the size of an IPv4 address
        nowhere = address[0] == 0 or address[0] >= _MULTICAST_V4
    else:
        nowhere = address[0] == _MULTICAST_V6 or not any(address)
    if nowhere or endpoint.port == 0:
        raise ValueError(f"{endpoint} is not a usable node address")
    return endpoint


def _items(value: object, limit: int) -> list[object]:
    if not isinstance(value, list) or len(value) > limit:
        raise ValueError("not a list, or too long")
    return value


def _strings(value: object, limit: int) -> list[str]:
    items = _items(value, limit)
    if not all(isinstance(item, str) for item in items):
        raise ValueError("not a text")
    return items  # type: ignore[return-value]


def _tag(key: str, value: str) -> tuple[str, str]:
    if _CONTROL.search(key) or _CONTROL.search(value):
        raise ValueError("a control character in a tag")
    return key, value


def is_older(record: Record, release: tuple[int, ...]) -> bool:
    """Whether a member runs a release before this one. One that does not say which it runs is older than all."""
    return tuple(map(int, re.findall("[0-9]+", record.release or ""))) < release


def _release(value: object) -> str | None:
    # Other nodes accept the record whatever this field holds. If we rejected it, our tables would never agree with theirs.
    return value if isinstance(value, str) and _RELEASE.fullmatch(value) else None


def _ids(packed: bytes) -> tuple[NodeId, ...]:
    if not isinstance(packed, bytes) or len(packed) % NodeId.SIZE or len(packed) > _NEIGHBOURS_MAX * NodeId.SIZE:
        raise ValueError("node ids")
    ids = tuple(map(shared_id, _ID.findall(packed)))
    if any(map(ge, ids, ids[1:], strict=False)):
        raise ValueError("node ids out of order")
    return ids


@lru_cache(maxsize=256)  # all neighbours of a failed node make the same accusation
def _versions(packed: bytes) -> tuple[Version, ...]:
    if not isinstance(packed, bytes) or len(packed) % VERSION_LAYOUT.size or len(packed) > ACCUSED_MAX * VERSION_LAYOUT.size:
        raise ValueError("versions")
    versions = tuple([Version(shared_id(id_), *rest) for id_, *rest in VERSION_LAYOUT.iter_unpack(packed)])
    if any(version.id >= other.id for version, other in pairwise(versions)):
        raise ValueError("versions out of order")
    return versions


def _address(text: str) -> str:
    parse_address(text)
    return text


def _key(value: object) -> bytes:
    if not isinstance(value, bytes) or not 0 < len(value) <= NodeId.SIZE:
        raise ValueError("key id")
    return value


def bucket_of(node: bytes, count: int) -> int:
    """The bucket of a node id among ``count``, a power of two up to 256: its first bits."""
    return node[0] * count >> 8
