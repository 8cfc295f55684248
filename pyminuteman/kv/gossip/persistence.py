"""SQLite persistence, so that a node has the store's contents even if it starts while all others are down.

1. Each batch is one transaction, in WAL mode. A killed process leaves the last whole batch. A power failure may lose the last
   few (``synchronous`` is NORMAL), but never leaves half of one.
2. Only the persistence task waits for the disk. Disk errors are logged, counted and retried. If the disk is unwritable at the
   start (full, for example), the database is read from a copy in memory.
3. A database of a later release is rejected untouched. A damaged one is renamed, and the node syncs from its peers.
4. SQLite silently ignores the damaged rest of a WAL (fileformat.html, "Checksum Algorithm"). No source would bring shared
   values back, so they go on into the main file at once, where damage is noticed.
5. A new database has the empty table ``incomplete``, until its store has been ready. A run that never got the cluster's data
   thus leaves nothing that counts as saved data.

Methods block: from trio, call them in a thread, one at a time.
"""

import contextlib
import logging
import shutil
import sqlite3
import tempfile
from collections.abc import Iterable
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple, Self

import msgpack

from pyminuteman._system.state_files import spare_of
from pyminuteman.addresses import NodeId
from pyminuteman.kv.errors import StoreDatabaseError
from pyminuteman.kv.gossip.crdt import State
from pyminuteman.kv.gossip.entries import Log
from pyminuteman.kv.gossip.owners import StoredLog
from pyminuteman.kv.gossip.state_codec import decode_state
from pyminuteman.kv.operations import Kind, SharedKey, check_key

SCHEMA_VERSION: Final = 1
"""Stored in ``user_version``. A release reads its own version and all earlier ones."""
_APPLICATION_ID: Final = 0x4D4D4B56
"""The magic number in the file's header: "MMKV"."""
_BUSY_SECONDS: Final = 5.0
_ROWS_AT_ONCE: Final = 300
"""Each statement gives up the interpreter's lock, which a busy loop then keeps for 5 ms. Old SQLite takes 999 values."""
_MEMORY: Final = "/dev/shm"  # noqa: S108 - a directory of its own is made there, for this user alone
_SCHEMA: Final = """
CREATE TABLE owners (owner BLOB PRIMARY KEY, epoch INTEGER NOT NULL, base INTEGER NOT NULL, version INTEGER NOT NULL) \
WITHOUT ROWID;
CREATE TABLE entries (
    owner BLOB NOT NULL, key TEXT NOT NULL, version INTEGER NOT NULL, value BLOB NOT NULL, PRIMARY KEY (owner, key)
) WITHOUT ROWID;
CREATE TABLE shared (kind INTEGER NOT NULL, name TEXT NOT NULL, state BLOB NOT NULL, PRIMARY KEY (kind, name)) WITHOUT ROWID;
CREATE TABLE incomplete (unused);
"""
_log = logging.getLogger("pyminuteman.kv")


class Stored(NamedTuple):
    """The contents of the database."""

    logs: list[Log]
    states: list[tuple[SharedKey, State]]
    is_complete: bool = False


class Batch(NamedTuple):
    """The changes of one transaction. ``completes`` says that the store has become ready."""

    logs: list[StoredLog]
    states: list[tuple[SharedKey, bytes | None]]
    completes: bool = False


class _DiskError(StoreDatabaseError):
    """A disk error that may be temporary."""


class StoreDatabase:
    """The database file, with its ``-wal`` and ``-shm``, used by one process.

    Attributes:
        loss: What is wrong with the file that was found; empty if nothing is, or there was none.

    Raises:
        StoreDatabaseError: A later release wrote it, it belongs to something else, or the path is unusable. It is unchanged.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.loss = ""
        self._connection: sqlite3.Connection | None = None
        has_parent = path.parent.is_dir() or spare_of(path.parent) is not None  # then it is made when the disk allows
        if path.is_dir() or not has_parent:
            raise StoreDatabaseError(
                f"{path}: cannot be used as the store's database: it is a directory, or its parent is not one"
            )
        self._was_there = path.exists()
        with contextlib.suppress(_DiskError):  # write() reports it
            self._connect()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Checkpoint the WAL and close. Idempotent."""
        if self._connection is not None:
            self._connection.close()

    def load(self) -> Stored:
        """Load everything. A damaged file is renamed, and the result is empty."""
        if self._connection is None:
            return self._load_copy()
        try:
            return _load(self._connection)
        except sqlite3.OperationalError as error:
            self._refused(error)
            return self._load_copy()
        except _DAMAGE as error:
            self._connection.close()
            self._connection = None
            with contextlib.suppress(_DiskError):
                self._set_aside(error)
            return Stored([], [])

    def write(self, batch: Batch) -> None:
        """Write a batch atomically, or raise StoreDatabaseError."""
        connection = self._connection or self._connect()
        try:
            with connection as transaction:
                transaction.execute("BEGIN IMMEDIATE")
                _write_logs(transaction, batch.logs)
                _write_states(transaction, batch.states)
                if batch.completes:
                    transaction.execute("DROP TABLE IF EXISTS incomplete")
        except sqlite3.Error as error:
            raise StoreDatabaseError(f"{self._path}: {error}") from error
        if batch.states:
            with contextlib.suppress(sqlite3.Error):  # the batch is safe in the WAL
                _empty_wal(connection)

    # -- internals -----------------------------------------------------------------------------------------------------

    def _connect(self) -> sqlite3.Connection:
        """Open the database, creating it if missing and replacing it if damaged.

        Raises _DiskError if it is unwritable now, and StoreDatabaseError if it is another application's or a later release's.
        """
        try:
            self._path.touch(mode=0o600)
            self._connection = sqlite3.connect(self._path, timeout=_BUSY_SECONDS, isolation_level=None, check_same_thread=False)
            self._prepare(self._connection)
        except (OSError, sqlite3.OperationalError) as error:
            raise self._refused(error) from error
        except sqlite3.DatabaseError as error:
            self.close()
            self._connection = None
            self._set_aside(error)
            return self._connect()
        except StoreDatabaseError:
            self.close()
            self._connection = None
            raise
        return self._connection

    def _refused(self, error: Exception) -> _DiskError:
        self.close()
        self._connection = None
        if not self._was_there:  # the next start would take the file for one that has been emptied
            with contextlib.suppress(OSError):
                if not self._path.stat().st_size:
                    self._path.unlink()
        return _DiskError(f"{self._path}: {error}")

    def _prepare(self, connection: sqlite3.Connection) -> None:
        (application,) = connection.execute("PRAGMA application_id").fetchone()
        (version,) = connection.execute("PRAGMA user_version").fetchone()
        (tables,) = connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
        if tables and application != _APPLICATION_ID:
            raise StoreDatabaseError(f"{self._path}: another application's database; name another file")
        if version > SCHEMA_VERSION:
            raise StoreDatabaseError(
                f"{self._path}: written by a later release (schema {version}; this one reads up to {SCHEMA_VERSION}): "
                "upgrade, or move the file away so that this node fetches the data from the other nodes"
            )
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = NORMAL")
        connection.execute("PRAGMA cache_size = -256")  # in kB. It is read only at the start, and the default is 2 MB.
        if not tables:
            if self._was_there:  # SQLite takes an empty file for a new database
                self._note_loss("is empty")
            connection.executescript(
                f"BEGIN IMMEDIATE; PRAGMA application_id = {_APPLICATION_ID}; "
                f"PRAGMA user_version = {SCHEMA_VERSION};{_SCHEMA}COMMIT;"
            )

    def _load_copy(self) -> Stored:
        """Load from a temporary copy, because SQLite must write even to read, and the disk is unwritable."""
        try:
            with tempfile.TemporaryDirectory(dir=_MEMORY) as directory:
                copy = Path(directory) / "store.db"
                for suffix in ("", "-wal"):
                    with contextlib.suppress(FileNotFoundError):
                        shutil.copyfile(f"{self._path}{suffix}", f"{copy}{suffix}")
                with contextlib.closing(sqlite3.connect(copy)) as connection:
                    self._prepare(connection)
                    return _load(connection)
        except (OSError, *_DAMAGE) as error:
            if self._was_there:
                self._note_loss(f"cannot be read ({error})")
            return Stored([], [])

    def _set_aside(self, error: Exception) -> None:
        """Rename a damaged file, keeping it for inspection."""
        aside = self._path.with_name(f"{self._path.name}.damaged")
        try:
            self._path.replace(aside)
            for suffix in ("-wal", "-shm"):
                self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
        except OSError as refused:
            raise _DiskError(f"{self._path}: damaged, and cannot be set aside: {refused.strerror}") from refused
        self._note_loss(f"is damaged ({error}): set aside as {aside.name}")

    def _note_loss(self, fault: str) -> None:
        if not self.loss:
            self.loss = f"{self._path} {fault}. Drains, weights and other shared values may be gone"
            _log.warning("%s, unless another node has them", self.loss)


_DAMAGE: Final = (sqlite3.DatabaseError, ValueError, TypeError, msgpack.UnpackException)
"""The exceptions raised by reading a damaged database."""


def _empty_wal(connection: sqlite3.Connection) -> None:
    """TRUNCATE waits for all readers, such as a backup, as long as the busy handler allows (sqlite3_wal_checkpoint_v2)."""
    connection.execute("PRAGMA busy_timeout = 0")
    try:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    finally:
        connection.execute(f"PRAGMA busy_timeout = {_BUSY_SECONDS * 1000:.0f}")


def _load(connection: sqlite3.Connection) -> Stored:
    (marks,) = connection.execute("SELECT count(*) FROM sqlite_master WHERE name = 'incomplete'").fetchone()
    return Stored(_load_logs(connection), _load_states(connection), is_complete=not marks)


def _load_logs(connection: sqlite3.Connection) -> list[Log]:
    entries: dict[bytes, dict[str, tuple[int, bytes]]] = {}
    for owner, key, version, value in connection.execute("SELECT owner, key, version, value FROM entries"):
        entries.setdefault(owner, {})[key] = (version, value)
    return [
        Log.restored(NodeId(owner), epoch, base, version, entries.get(owner, {}))
        for owner, epoch, base, version in connection.execute("SELECT owner, epoch, base, version FROM owners")
    ]


def _load_states(connection: sqlite3.Connection) -> list[tuple[SharedKey, State]]:
    states = []
    for kind, name, packed in connection.execute("SELECT kind, name, state FROM shared"):
        check_key(name)
        key = SharedKey(Kind(kind), name)
        states.append((key, decode_state(key.kind, msgpack.unpackb(packed))))
    return states


def _write_logs(connection: sqlite3.Connection, logs: Iterable[StoredLog]) -> None:
    execute, executemany = connection.execute, connection.executemany
    for log in logs:
        if log.whole:
            execute("DELETE FROM entries WHERE owner = ?", (log.owner,))
        if log.epoch:
            execute("REPLACE INTO owners VALUES (?, ?, ?, ?)", (log.owner, log.epoch, log.base, log.version))
        else:
            execute("DELETE FROM owners WHERE owner = ?", (log.owner,))
        for at in range(0, len(log.puts), _ROWS_AT_ONCE):
            puts = log.puts[at : at + _ROWS_AT_ONCE]
            rows = ", ".join(["(?, ?, ?)"] * len(puts))
            statement = f"REPLACE INTO entries SELECT ?, * FROM (VALUES {rows})"  # noqa: S608 - only marks
            execute(statement, (log.owner, *chain.from_iterable(puts)))
        executemany("DELETE FROM entries WHERE owner = ? AND key = ?", ((log.owner, key) for key in log.deletes))


def _write_states(connection: sqlite3.Connection, states: Iterable[tuple[SharedKey, bytes | None]]) -> None:
    for key, packed in states:
        if packed is None:
            connection.execute("DELETE FROM shared WHERE kind = ? AND name = ?", (int(key.kind), key.name))
        else:
            connection.execute("REPLACE INTO shared VALUES (?, ?, ?)", (int(key.kind), key.name, packed))
