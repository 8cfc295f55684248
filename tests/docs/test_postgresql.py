"""The page about PostgreSQL, carried out from its text, with a real primary, a streaming replica, and a failover under load."""

import contextlib
import re
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.documents import steps
from tests.support.machines import Machines
from tests.support.postgresql import Connection, DatabaseError, RoleEndpoint, programs
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = [pytest.mark.servers, pytest.mark.kernel(timeout=1200)]

PAGE = ROOT / "docs/how-to/postgresql.md"
AFTER = "After a failover"
DB1, DB2 = "10.61.0.1", "10.61.0.2"
REFUSED = "Connection refused"

SETTINGS = """
listen_addresses = '*'
unix_socket_directories = ''
shared_buffers = 4MB
dynamic_shared_memory_type = mmap
fsync = off
autovacuum = off
"""
AS_POSTGRES = "setpriv --reuid postgres --regid postgres --clear-groups"
DIRECTORY = "install -d -m 700 -o postgres -g postgres /srv/data"
CONTROL = f"{AS_POSTGRES} pg_ctl -D /srv/data -l /srv/data/log"
PRIMARY = f"""
{DIRECTORY}
{AS_POSTGRES} initdb --no-sync --auth trust --no-locale --wal-segsize 1 /srv/data
echo "{SETTINGS}" >> /srv/data/postgresql.conf
printf 'host %s all samenet trust\\n' all replication >> /srv/data/pg_hba.conf
{CONTROL} start
"""
REPLICA = f"""
{DIRECTORY}
{AS_POSTGRES} pg_basebackup -h 10.0.0.1 -D /srv/data --write-recovery-conf --checkpoint fast --no-sync --no-manifest
{CONTROL} start
"""
REJOIN = f"""
{AS_POSTGRES} touch /srv/data/standby.signal
echo "primary_conninfo = 'host=10.0.0.2'" >> /srv/data/postgresql.conf
{CONTROL} start
"""


class Client(threading.Thread):
    """Repeats a statement, and connects again after an error. ``results`` has each value and each error's message."""

    def __init__(self, netns: str, settings: str, statement: str, *, keeps_connection: bool) -> None:
        super().__init__(daemon=True)
        self.results: list[str] = []
        self.is_over = threading.Event()
        self._netns, self._settings, self._statement, self._keeps = netns, settings, statement, keeps_connection
        self.start()

    def run(self) -> None:
        while not self.is_over.wait(0.2):
            try:
                with Connection(self._netns, self._settings) as connection:
                    self.results.append(connection.run(self._statement))
                    while self._keeps and not self.is_over.wait(0.02):
                        self.results.append(connection.run(self._statement))
            except DatabaseError as error:
                self.results.append(REFUSED if REFUSED in str(error) else str(error))


def until_all(clients: list[Client], result: str) -> None:
    until(
        lambda: all(client.results[-3:] == [result] * 3 for client in clients),
        lambda: f"all get {result!r}, and not {[client.results[-3:] for client in clients]}",
    )


@contextlib.contextmanager
def writers(places: list[str], settings: str) -> Iterator[list[Client]]:
    """In each place, one that keeps its connection and one that connects for each write."""
    write = "insert into orders default values returning host(inet_server_addr())"
    clients = [Client(netns, settings, write, keeps_connection=keeps) for netns in places for keeps in (True, False)]
    try:
        yield clients
    finally:
        for client in clients:
            client.is_over.set()
        for client in clients:
            client.join(PATIENCE_SECONDS)


def fail_over(machines: Machines, netns: dict[str, str], roles: dict[str, RoleEndpoint], control: str) -> None:
    """The worst case: the demoted primary goes on running, and would accept every write."""
    settings = "host=198.18.0.10 user=postgres"
    with contextlib.ExitStack() as stack:
        old = stack.enter_context(Connection(netns["db1"], f"host={DB1} user=postgres"))
        old.run("create table orders (id serial)")
        # db2 has the file of VIPs, and app knows them only from the cluster.
        clients = stack.enter_context(writers([netns["app"], netns["db2"]], settings))
        idle = stack.enter_context(Connection(netns["app"], settings))
        waiting = Client(netns["app"], settings, "select pg_sleep(1000)", keeps_connection=True)
        stack.callback(waiting.is_over.set)
        until(lambda: old.run("select count(*) from pg_stat_activity where wait_event = 'PgSleep'") == "1", "the query runs")
        until_all(clients, DB1)

        roles["db1"].role = "demoted"
        until_all(clients, REFUSED)
        written, marks = old.run("select count(*) from orders"), [len(client.results) for client in clients]
        with pytest.raises(DatabaseError, match=r"closed the connection|reset"):
            idle.run("insert into orders default values")
        until(lambda: waiting.results, "the query that was running ends")
        assert re.search(r"closed the connection|reset", waiting.results[0])
        waiting.is_over.set()

        machines.prepare("db2", f"{control}{CONTROL} promote")
        roles["db2"].role = "primary"
        until_all(clients, DB2)
        assert old.run("select count(*) from orders") == written
        for client, mark in zip(clients, marks, strict=True):
            assert set(client.results[mark:]) <= {REFUSED, DB2}
            assert [result for result in client.results if "read-only" in result] == []

    # No replica is left, so the primary serves the reads.
    machines.prepare("db1", f"{control}{CONTROL} stop -m immediate")
    reader = Client(netns["app"], "host=198.18.0.11 user=postgres", "select host(inet_server_addr())", keeps_connection=False)
    try:
        until_all([reader], DB2)
    finally:
        reader.is_over.set()
    machines.prepare("db1", control + REJOIN)
    roles["db1"].role = "replica"


def test_writes_follow_the_primary(tmp_path: Path) -> None:
    control, names = f"set -e; PATH={programs()}:$PATH\n", ["db1", "db2", "app"]
    with Machines(names, tmp_path, {"10.0.0.": "10.61.0."}) as machines, contextlib.ExitStack() as stack:
        netns = {name: f"/proc/{(tmp_path / f'{name}.pid').read_text()}/ns/net" for name in names}
        machines.prepare("db1", control + PRIMARY)
        machines.prepare("db2", control + REPLICA)
        roles = {
            name: stack.enter_context(RoleEndpoint(netns[name], role))
            for name, role in (("db1", "primary"), ("db2", "replica"))
        }
        found = steps(PAGE)
        middle = [step.section for step in found].index(AFTER)
        for step in found[:middle]:
            machines.carry_out(step)
        fail_over(machines, netns, roles, control)
        for step in found[middle:]:
            machines.carry_out(step)
