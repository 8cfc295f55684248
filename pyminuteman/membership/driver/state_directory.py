"""State that survives a restart: node id, epoch, and known members.

Two small JSON files, each replaced atomically, so a crash or a full disk leaves the old one. A damaged file is renamed and
logged, and the node still starts: as a new node if the identity is lost, through its contacts if the members are.

    minuteman.lock   held while a process uses the directory, so that no two share an identity
    identity.json    {"id": "32 hexadecimal digits", "epoch": 1700000000}
    members.json     {"members": [{"id": "...", "epoch": 1, "address": "10.0.0.1:61420", "name": "web1"}, ...]}

A member also has its ``release`` and the ids of its ``keys``, and ``lost_at`` in Unix time unless it was alive. Only the
first three fields are required, because a file stored by 0.3.0 has no others.
"""

import errno
import fcntl
import json
import logging
import os
from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from pyminuteman._system.forks import close_on_fork
from pyminuteman._system.state_files import newest, read_state, spare_of, write_state
from pyminuteman._system.whole_file import set_aside
from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.errors import HostNotReady
from pyminuteman.membership.messages import Peer
from pyminuteman.membership.records import Record

_log = logging.getLogger("pyminuteman.membership")
_EPOCH_MAX: Final = 1 << 62
"""Larger ones are a sign of damage. (The wire allows 64 bits; wall seconds need 34 for the next centuries.)"""
_MEMBERS_MAX: Final = 1000
"""More known members than this do not help to find the cluster again."""
_FILE_MAX_BYTES: Final = 1 << 20
_LOCK: Final = "minuteman.lock"
_DISK_ERRORS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS})


class Identity(NamedTuple):
    """A node's id and current epoch."""

    id: NodeId
    epoch: int


class SavedMember(NamedTuple):
    """What is saved of a member. ``lost_at`` is in Unix time, and None if it was alive."""

    record: Record
    lost_at: int | None = None
    is_expired: bool = False

    @classmethod
    def of_peer(cls, peer: Peer) -> Self:
        """A member whose name is not known."""
        return cls(Record(id=peer.id, epoch=peer.epoch, version=0, name="", endpoint=peer.endpoint))


class StateDirectory:
    """A node's state directory, locked by one process at a time. Created with mode 0700 if missing.

    Methods block on the disk: from trio, call them in a thread. Do not call them from two threads at once.

    Raises:
        HostNotReady: It cannot be made or used now, or another process uses it; nothing was changed.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.write_failures = 0
        """A failed write does not raise. It is counted here, and the first of consecutive failures is logged."""
        self.had_identity = False
        """Whether :meth:`take_identity` has found the one of an earlier run."""
        self._failing = False
        try:
            self._lock = _lock_of(path)
        except PermissionError as error:
            remedy = "Run as root, or choose a state directory that this user may write"
            raise HostNotReady(path, "", f"cannot be used as the state directory: {error.strerror}. {remedy}") from None
        except OSError as error:
            raise HostNotReady(path, "", f"cannot be used as the state directory: {error.strerror}") from error
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(self._lock)
            raise HostNotReady(path, "", "another process uses this state directory: every node needs its own") from error
        close_on_fork(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def fileno(self) -> int:
        """The lock's descriptor, or -1 once it is closed."""
        return self._lock

    def close(self) -> None:
        lock, self._lock = self._lock, -1
        if lock >= 0:
            fcntl.flock(lock, fcntl.LOCK_UN)  # a child that was forked a moment ago may still share the lock
            os.close(lock)

    def take_identity(self, wall_seconds: float, *, new: NodeId) -> Identity:
        """Start a new epoch and store the identity, with the id ``new`` if none is stored. A failed write is only logged.

        The epoch is above the stored one and at least ``wall_seconds`` (Unix time), so that no epoch is reused after the clock
        is set back or the file is lost.
        """
        stored = self._read("identity.json", _identity)
        self.had_identity = stored is not None
        node, epoch = (new, 0) if stored is None else stored
        identity = Identity(node, max(int(wall_seconds), epoch + 1))
        self.store_identity(identity)
        return identity

    def store_identity(self, identity: Identity) -> None:
        self._write("identity.json", {"id": str(identity.id), "epoch": identity.epoch})

    def saved_members(self) -> tuple[SavedMember, ...]:
        return self._read("members.json", _members) or ()

    def save_members(self, members: Iterable[SavedMember]) -> None:
        self._write("members.json", {"members": [_row(member) for member in islice(members, _MEMBERS_MAX)]})

    def _read(self, name: str, parse: Any) -> Any:
        path = self._path / name
        try:
            text = read_state(path, _FILE_MAX_BYTES + 1)
        except FileNotFoundError:
            return None
        except OSError as error:
            _log.warning("%s cannot be read (%s): going on without it", path, error.strerror)
            return None
        try:
            if len(text) > _FILE_MAX_BYTES:
                raise ValueError("too large")
            return parse(json.loads(text))
        except (ValueError, TypeError, KeyError, RecursionError) as error:
            aside = set_aside(newest(path))
            _log.warning("%s is damaged (%s: %s); %s, and going on without it", path, type(error).__name__, error, aside)
            return None

    def _write(self, name: str, content: dict[str, Any]) -> None:
        path = self._path / name
        try:
            if write_state(path, json.dumps(content).encode() + b"\n") is not None:
                self.write_failures += 1  # the owner of the spare directory reports it
        except OSError as error:
            self.write_failures += 1
            if not self._failing:
                _log.warning("%s cannot be stored (%s): will retry", path, error.strerror)
            self._failing = True
            return
        self._failing = False


def peek_members(directory: Path) -> tuple[SavedMember, ...]:
    """The saved members, for another process than the node. It changes nothing, and gives none if they cannot be read."""
    try:
        return _members(json.loads(read_state(directory / "members.json", _FILE_MAX_BYTES)))
    except OSError, ValueError, TypeError, KeyError, RecursionError:
        return ()


def _lock_of(directory: Path) -> int:
    """Make the directory, and open its lock. If the disk refuses, the lock is in the spare directory until a reboot."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        return _open_lock(newest(directory / _LOCK))
    except OSError as error:
        spare = spare_of(directory)
        if spare is None or error.errno not in _DISK_ERRORS:
            raise
        return _open_lock(spare / _LOCK)


def _open_lock(path: Path) -> int:
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    except OSError as error:
        if error.errno != errno.EROFS or not path.exists():
            raise
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)  # a read-only file can still be locked


def _epoch(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < _EPOCH_MAX:
        raise ValueError(f"{value!r} is not a valid epoch")
    return value


def _identity(content: Any) -> Identity:
    return Identity(NodeId.parse(content["id"]), _epoch(content["epoch"]))


def _row(member: SavedMember) -> dict[str, object]:
    record = member.record
    row: dict[str, object] = {"id": str(record.id), "epoch": record.epoch, "address": str(record.endpoint)}
    keys = [key.hex() for key in record.keys]
    optional = {
        "name": record.name,
        "release": record.release,
        "keys": keys,
        "lost_at": member.lost_at,
        "expired": member.is_expired,
    }
    return row | {field: value for field, value in optional.items() if value}


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{value!r} is not a text")
    return value


def _member(row: Any) -> SavedMember:
    record = Record(
        id=NodeId.parse(row["id"]),
        epoch=_epoch(row["epoch"]),
        version=0,
        name=_text(row.get("name", "")),
        endpoint=Endpoint.parse(row["address"]),
        keys=tuple(bytes.fromhex(key) for key in row.get("keys", ())),
        release=_text(row.get("release", "")) or None,
    )
    return SavedMember(record, _epoch(row.get("lost_at", 0)) or None, row.get("expired") is True)


def _members(content: Any) -> tuple[SavedMember, ...]:
    return tuple(_member(row) for row in content["members"][:_MEMBERS_MAX])
