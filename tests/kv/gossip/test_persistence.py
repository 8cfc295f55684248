"""The store on disk: whole batches or nothing, whatever happens to the process; a later release's file is not touched."""

import cProfile
import os
import random
import signal
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from pyminuteman.kv.errors import StoreDatabaseError
from pyminuteman.kv.gossip.crdt import State, change
from pyminuteman.kv.gossip.entries import Log
from pyminuteman.kv.gossip.owners import OwnerTable, StoredLog
from pyminuteman.kv.gossip.persistence import SCHEMA_VERSION, Batch, StoreDatabase
from pyminuteman.kv.gossip.state_codec import pack_state
from pyminuteman.kv.operations import Add, AddElement, SharedKey
from tests.kv.support import EPOCH, actor, node
from tests.support.tools import missing, needs, root

pytestmark = pytest.mark.concurrent

SET = SharedKey.set("hosts")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "store.db"


def a_state() -> State:
    return change(State(), [AddElement(b"x")], actor=actor(1), floor=0, now=1000.0)


def stored(number: int, version: int, *, whole: bool = False, deletes: tuple[str, ...] = (), **puts: bytes) -> StoredLog:
    return StoredLog(
        node(number), EPOCH, 1, version, whole, tuple((key, version, value) for key, value in puts.items()), deletes
    )


def content(path: Path) -> dict[tuple[int, str], tuple[int, bytes]]:
    with StoreDatabase(path) as database:
        logs = database.load().logs
    return {(int.from_bytes(log.owner[1:], "big"), key): entry for log in logs for key, entry in log.entries.items()}


def test_what_is_written_is_loaded(path: Path) -> None:
    with StoreDatabase(path) as database:
        assert database.load() == ([], [], False)
        database.write(Batch([stored(1, 2, a=b"1", b=b"1"), stored(2, 2, a=b"2")], [(SET, pack_state(a_state()))]))
        database.write(Batch([stored(1, 4, a=b"3", deletes=("b",))], []))
    with StoreDatabase(path) as database:
        logs, states, _ = database.load()
    assert states == [(SET, a_state())]
    assert {(log.owner, log.epoch, log.version) for log in logs} == {(node(1), EPOCH, 4), (node(2), EPOCH, 2)}
    assert content(path) == {(1, "a"): (4, b"3"), (2, "a"): (2, b"2")}
    assert path.stat().st_mode & 0o777 == 0o600


def test_deletions_reach_the_disk(path: Path) -> None:
    with StoreDatabase(path) as database:
        database.write(Batch([stored(1, 2, a=b"1"), stored(2, 2, a=b"2")], [(SET, pack_state(a_state()))]))
        database.write(Batch([stored(1, 5, whole=True, c=b"1"), StoredLog(node(2), 0, 0, 0, True, (), ())], [(SET, None)]))
        assert database.load().states == []
        assert [log.owner for log in database.load().logs] == [node(1)]
    assert content(path) == {(1, "c"): (5, b"1")}


def test_a_file_of_a_later_release_is_refused_and_not_touched(path: Path) -> None:
    with StoreDatabase(path) as database:
        database.write(Batch([stored(1, 2, a=b"1")], []))
    with sqlite3.connect(path) as connection:
        connection.execute(f"PRAGMA user_version = {SCHEMA_VERSION + 1}")
    connection.close()
    before = path.read_bytes()
    with pytest.raises(StoreDatabaseError, match=r"written by a later release \(schema 2; this one reads up to 1\)"):
        StoreDatabase(path)
    assert path.read_bytes() == before


def test_a_database_of_something_else_is_refused(path: Path) -> None:
    with sqlite3.connect(path) as connection:
        connection.execute("CREATE TABLE theirs (x)")
    connection.close()
    with pytest.raises(StoreDatabaseError, match="another application's database"):
        StoreDatabase(path)


def test_a_place_that_cannot_be_used_is_an_error(tmp_path: Path) -> None:
    for path in (tmp_path / "missing" / "store.db", tmp_path):
        with pytest.raises(StoreDatabaseError, match="cannot be used"):
            StoreDatabase(path)


def test_a_failed_write_leaves_the_database_intact(path: Path) -> None:
    with StoreDatabase(path) as database:
        database.write(Batch([stored(1, 2, a=b"1")], []))
        with pytest.raises(StoreDatabaseError, match="NOT NULL"):
            database.write(Batch([stored(1, 3, a=b"2", b=None)], []))  # type: ignore[arg-type]
    assert content(path) == {(1, "a"): (2, b"1")}


def test_a_file_that_is_no_database_is_set_aside(path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path.write_bytes(b"no database at all " * 1000)
    with StoreDatabase(path) as database:
        assert database.load() == ([], [], False)
        database.write(Batch([stored(1, 2, a=b"1")], []))
    assert "is damaged" in caplog.text
    assert path.with_name("store.db.damaged").read_bytes().startswith(b"no database")
    assert content(path) == {(1, "a"): (2, b"1")}


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE shared SET state = x'93'",
        "UPDATE shared SET kind = 77",
        "UPDATE shared SET name = ''",
        "UPDATE owners SET owner = x'00'",
    ],
)
def test_a_database_whose_content_is_damaged_is_set_aside(path: Path, damage: str, caplog: pytest.LogCaptureFixture) -> None:
    with StoreDatabase(path) as database:
        database.write(Batch([stored(1, 2, a=b"1")], [(SET, pack_state(a_state()))]))
    with sqlite3.connect(path) as connection:
        connection.execute(damage)
    connection.close()
    with StoreDatabase(path) as database:
        assert database.load() == ([], [], False)
        database.write(Batch([stored(1, 2, a=b"2")], []))
    assert "is damaged" in caplog.text
    assert content(path) == {(1, "a"): (2, b"2")}


def test_a_damaged_database_that_cannot_be_renamed_is_ignored(path: Path) -> None:
    path.write_bytes(b"no database at all " * 1000)
    path.with_name("store.db.damaged").mkdir()
    with StoreDatabase(path) as database:
        assert database.load() == ([], [], False)
        with pytest.raises(StoreDatabaseError, match="damaged, and cannot be set aside"):
            database.write(Batch([stored(1, 2, a=b"1")], []))
        path.with_name("store.db.damaged").rmdir()
        database.write(Batch([stored(1, 2, a=b"1")], []))
    assert content(path) == {(1, "a"): (2, b"1")}


# -- a disk that takes nothing -------------------------------------------------------------------------------------------

REFUSING = """
import os, subprocess, sys
from pathlib import Path
from pyminuteman.kv.errors import StoreDatabaseError
from pyminuteman.kv.gossip.owners import StoredLog
from pyminuteman.kv.gossip.persistence import Batch, StoreDatabase
from tests.kv.support import node
how, ending, disk = sys.argv[1:]
path, filler = Path(disk) / "store.db", Path(disk) / "filler"

def batch(version):
    return Batch([StoredLog(node(1), 1, 1, version, False, (("k", version, b"%d" % version),), ())], [])

def refuse():
    if how == "read-only":
        return subprocess.run(["mount", "-o", "remount,ro", disk], check=True)
    with open(filler, "wb", buffering=0) as file:
        try:
            while file.write(bytes(512)):
                pass
        except OSError:
            pass

def take():
    if how == "read-only":
        subprocess.run(["mount", "-o", "remount,rw", disk], check=True)
    else:
        filler.unlink()

child = os.fork()
if not child:
    database = StoreDatabase(path)
    database.write(batch(2))
    if ending == "clean":
        database.close()
    os._exit(0)
os.waitpid(child, 0)
refuse()
with StoreDatabase(path) as database:
    print([dict(log.entries) for log in database.load().logs])
    try:
        database.write(batch(3))
    except StoreDatabaseError:
        print("refused")
    take()
    database.write(batch(4))
with StoreDatabase(path) as database:
    print([dict(log.entries) for log in database.load().logs])
"""


@needs(root())  # it takes a mount
@pytest.mark.parametrize("ending", ["clean", "killed"])
@pytest.mark.parametrize("how", ["full", "read-only"])
def test_an_unwritable_database_is_read_and_written_later(tmp_path: Path, how: str, ending: str) -> None:
    done = subprocess.run(
        [
            "unshare",
            "--mount",
            "sh",
            "-c",
            'mount -t tmpfs -o size=256k none "$4" && exec "$0" -c "$1" "$2" "$3" "$4"',
            sys.executable,
            REFUSING,
            how,
            ending,
            str(tmp_path),
        ],
        capture_output=True,
        text=True,
        check=False,
    )
    if "permi" in done.stderr and "mount" in done.stderr:
        missing(f"the right to mount: {done.stderr.strip()}")
    assert done.stdout.splitlines() == ["[{'k': (2, b'2')}]", "refused", "[{'k': (4, b'4')}]"], done.stderr


# -- killed ------------------------------------------------------------------------------------------------------------

WRITER = """
import sys
from pathlib import Path
from pyminuteman.kv.gossip.owners import StoredLog
from pyminuteman.kv.gossip.persistence import Batch, StoreDatabase
from tests.kv.support import node
database = StoreDatabase(Path(sys.argv[1]))
version = int(sys.argv[2])
while True:
    version += 1
    value = b"%d" % version
    puts = tuple((f"k{number}", version, value) for number in range(200))
    database.write(Batch([StoredLog(node(owner), 1, 1, version, version % 3 == 0, puts, ()) for owner in (1, 2)], []))
    print(version, flush=True)
"""


def test_a_writer_that_is_killed_leaves_its_last_whole_batch(path: Path) -> None:
    rng, said = random.Random(7), 0  # noqa: S311 - reproducible
    for _ in range(5):
        with subprocess.Popen(
            [sys.executable, "-c", WRITER, str(path), str(said)], stdout=subprocess.PIPE, text=True
        ) as writer:
            assert writer.stdout is not None
            for _ in range(rng.randint(1, 20)):
                said = int(writer.stdout.readline())
            time.sleep(rng.uniform(0, 0.01))  # somewhere within a batch
            os.kill(writer.pid, signal.SIGKILL)
            rest = writer.stdout.read().split()
        said = int(rest[-1]) if rest and rest[-1].isdigit() else said
        found = content(path)
        assert len(found) == 400
        versions = {version for version, _ in found.values()}
        assert len(versions) == 1, "half a batch"
        (version,) = versions
        assert version in (said, said + 1), "a batch that was reported is lost"
        assert set(found.values()) == {(version, b"%d" % version)}
        said = version


# -- size --------------------------------------------------------------------------------------------------------------


def calls_to_load(path: Path, nodes: int) -> int:
    """Stores 200 entries and two counters for each node, and counts the function calls that loading them takes."""
    logs = []
    for number in range(nodes):
        puts = tuple(
            (f"vips/tcp:11.{number >> 8}.{number & 255}.{key}:80", key + 2, b"10.0.0.5:8080 w=1") for key in range(200)
        )
        logs.append(StoredLog(node(number), EPOCH, 201, 201, True, puts, ()))
    states = [
        (SharedKey.counter(f"c{number}"), pack_state(change(State(), [Add(1)], actor=actor(1), floor=0, now=1e9)))
        for number in range(2 * nodes)
    ]
    with StoreDatabase(path) as database:
        database.write(Batch(logs, states))
    with cProfile.Profile() as profile:
        table = OwnerTable(keys_max=1000, entries_max=1_000_000)
        with StoreDatabase(path) as database:
            loaded = database.load()
        for log in loaded.logs:
            assert isinstance(log, Log)
            table.restore(log)
        entries = table.entries("")
    assert (len(entries), len(loaded.states)) == (200 * nodes, 2 * nodes)
    return sum(function.callcount for function in profile.getstats())


def test_loading_a_hundred_thousand_entries_takes_a_few_calls_for_each(tmp_path: Path) -> None:
    few, many = calls_to_load(tmp_path / "few.db", 50), calls_to_load(tmp_path / "many.db", 500)
    assert many < 11 * few, "ten times the entries take ten times the work"
    assert many < 30 * 100_000


def test_shared_values_do_not_depend_on_the_write_ahead_log(path: Path) -> None:
    copy = path.with_name("copy.db")
    with StoreDatabase(path) as database:
        database.write(Batch([], [(SET, pack_state(a_state()))]))
        copy.write_bytes(path.read_bytes())
    with StoreDatabase(copy) as database:
        assert database.load().states == [(SET, a_state())]
        assert not database.loss


def test_a_write_does_not_wait_for_a_backup(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyminuteman.kv.gossip.persistence._BUSY_SECONDS", 3600)
    with StoreDatabase(path) as database, ThreadPoolExecutor() as pool, closing(sqlite3.connect(path)) as backup:
        backup.execute("BEGIN")
        backup.execute("SELECT * FROM shared").fetchall()
        pool.submit(database.write, Batch([], [(SET, pack_state(a_state()))])).result(timeout=20)
        assert database.load().states == [(SET, a_state())]


def test_a_database_is_complete_only_after_a_run_that_was_ready(tmp_path: Path) -> None:
    for completes, expected in ((False, False), (True, True), (False, True)):
        with StoreDatabase(tmp_path / "store.db") as database:
            database.write(Batch([stored(1, 1, a=b"1")], [], completes))
        with StoreDatabase(tmp_path / "store.db") as database:
            assert database.load().is_complete == expected
