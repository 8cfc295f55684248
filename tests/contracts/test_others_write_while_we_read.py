"""Dumps go on by the number of rows sent, so others who write meanwhile make rows come twice, or hide them.

Neither does harm.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from errno import EEXIST

import pytest

from pyminuteman.ipvs import (
    AddDestination,
    AddService,
    Destination,
    IPVSTable,
    NetlinkBackend,
    Operation,
    Plan,
    RemoveDestination,
    RemoveService,
    Scope,
    Service,
    Snapshot,
    SnapshotUnstable,
    TableBackend,
)
from pyminuteman.ipvs.records import Command
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.contracts.conftest import KERNEL
from tests.support.netlink_messages import Request
from tests.support.puppet import GET_DEST, PuppetKernel
from tests.support.relay import Relay

WEB = Service.tcp("11.0.0.1", 80)
OURS = tuple(Destination(f"10.0.{n // 250}.{n % 250 + 1}", 8080) for n in range(300))
THEIRS = tuple(Destination("10.9.9.9", port) for port in range(1, 6))
SERVICES = [Service.tcp(f"11.0.{n // 250}.{n % 250 + 1}", 80) for n in range(300)]
OTHER_SERVICES = [Service.tcp(f"12.0.{n // 250}.{n % 250 + 1}", 80) for n in range(300)]


@dataclass
class Reader:
    """A backend, and others who may write between two datagrams of its dumps."""

    backend: TableBackend
    others: TableBackend
    during: dict[Command, list[Callable[[], object]]] = field(default_factory=dict)
    """What others do while services (ADD_SERVICE, whose rows these are to the kernel) or destinations are read: each once."""

    def between(self, command: int) -> None:
        if waiting := self.during.get(Command(command)):
            waiting.pop(0)()

    def write(self, *operations: Operation) -> None:
        assert self.others.execute(Plan.of(operations)) == {}


@pytest.fixture(params=["fake", "puppet", KERNEL])
def reader(request: pytest.FixtureRequest) -> Iterator[Reader]:
    if request.param == "kernel":
        relay = Relay()
        with relay.backend() as backend, NetlinkBackend() as others:
            reader = Reader(backend, others)
            relay.between = reader.between
            yield reader
            # A dump counts the services of all namespaces (ip_vs_genl_dump_services). If the kernel removed ours later, with
            # their namespace, that would hide rows from the next test.
            reader.write(*map(RemoveService, others.read()))
        return
    fake = FakeKernel()
    if request.param == "fake":
        reader = Reader(fake, fake)
        fake.between_datagrams = lambda service: reader.between(Command.ADD_DESTINATION if service else Command.ADD_SERVICE)
        yield reader
        return
    puppet = PuppetKernel(fake)

    def go_on_by_number(asked: Request, answer: list[bytes]) -> list[bytes]:
        sent = answer[:1]
        while len(sent) < len(answer):
            reader.between(Command.ADD_DESTINATION if asked.command == GET_DEST else Command.ADD_SERVICE)
            answer = puppet.answer(asked)
            sent.append(answer[len(sent)])
        return sent

    puppet.misbehave = go_on_by_number
    with puppet.backend() as backend:
        reader = Reader(backend, fake)
        yield reader
    puppet.close()


def add_theirs(reader: Reader) -> Callable[[], None]:
    return lambda: reader.write(*(AddDestination(WEB, row) for row in THEIRS))


def remove_theirs(reader: Reader) -> Callable[[], None]:
    return lambda: reader.write(*(RemoveDestination(WEB, row) for row in THEIRS))


def fill(reader: Reader, *rows: Destination) -> None:
    """The last of these are the first that the kernel lists."""
    reader.write(AddService(WEB), *(AddDestination(WEB, row) for row in rows))


def watch_removals(reader: Reader) -> list[Destination]:
    """What the backend is told to remove from now on."""
    removed: list[Destination] = []
    execute = reader.backend.execute

    def watched(plan: Plan, *, stop_on_error: bool = False) -> dict[int, tuple[int, str]]:
        removed.extend(operation.destination for operation in plan if isinstance(operation, RemoveDestination))
        return execute(plan, stop_on_error=stop_on_error)

    reader.backend.execute = watched  # type: ignore[method-assign]
    return removed


def test_a_row_that_comes_twice_is_there_once(reader: Reader) -> None:
    fill(reader, *OURS)
    reader.during[Command.ADD_DESTINATION] = [add_theirs(reader)]
    assert reader.backend.read() == Snapshot.of({WEB: [*OURS, *THEIRS]})
    assert reader.during == {Command.ADD_DESTINATION: []}


def test_a_row_that_comes_twice_is_there_once_in_the_kernels_order(reader: Reader) -> None:
    fill(reader, *OURS)
    reader.during[Command.ADD_DESTINATION] = [add_theirs(reader)]
    assert reader.backend.read(kernel_order=True)[WEB] == (*reversed(THEIRS), *reversed(OURS))


def test_a_row_that_comes_twice_is_counted_once(reader: Reader) -> None:
    fill(reader, *OURS)
    reader.during[Command.ADD_DESTINATION] = [add_theirs(reader)]
    assert set(reader.backend.statistics()[WEB.key].destinations) == {*OURS, *THEIRS}


def test_a_row_that_comes_twice_is_not_removed(reader: Reader) -> None:
    fill(reader, *OURS)
    removed = watch_removals(reader)
    reader.during[Command.ADD_DESTINATION] = [add_theirs(reader)]
    IPVSTable(scope=Scope.everything(), backend=reader.backend).converge({WEB: OURS})
    assert sorted(removed) == sorted(THEIRS)
    assert reader.others.read() == Snapshot.of({WEB: OURS})


def test_adding_a_row_missed_by_the_dump_reports_that_it_exists(reader: Reader) -> None:
    fill(reader, *OURS, *THEIRS)
    reader.during[Command.ADD_DESTINATION] = [remove_theirs(reader)]
    hidden = set(OURS) - set(reader.backend.read()[WEB])
    assert len(hidden) == len(THEIRS)
    adding = Plan.of(AddDestination(WEB, row) for row in hidden)
    assert reader.backend.execute(adding) == dict.fromkeys(range(len(hidden)), (EEXIST, ""))


def test_a_row_that_is_hidden_is_neither_a_failure_nor_removed(reader: Reader) -> None:
    fill(reader, *OURS, *THEIRS)
    removed = watch_removals(reader)
    reader.during[Command.ADD_DESTINATION] = [remove_theirs(reader)]
    report = IPVSTable(scope=Scope.everything(), backend=reader.backend).converge({WEB: OURS})
    assert (report.errors, report.attempts) == ({}, 2)
    assert set(removed) <= set(THEIRS)
    assert reader.others.read() == Snapshot.of({WEB: OURS})


def test_a_known_row_missing_from_a_dump_is_read_again(reader: Reader) -> None:
    fill(reader, *OURS, *THEIRS)
    before = reader.backend.read()
    reader.during[Command.ADD_DESTINATION] = [remove_theirs(reader)]
    assert reader.backend.read(before) == Snapshot.of({WEB: OURS})


def test_a_service_that_comes_twice_is_there_once(reader: Reader) -> None:
    reader.write(*map(AddService, SERVICES))
    reader.during[Command.ADD_SERVICE] = [lambda: reader.write(*map(AddService, OTHER_SERVICES))]
    listed = list(reader.backend.read(kernel_order=True))
    assert set(SERVICES) <= set(listed)
    assert reader.during == {Command.ADD_SERVICE: []}


def test_a_known_service_missing_from_a_dump_is_read_again(reader: Reader) -> None:
    reader.write(*map(AddService, [*OTHER_SERVICES, *SERVICES]))
    before = reader.backend.read()
    reader.during[Command.ADD_SERVICE] = [lambda: reader.write(*map(RemoveService, OTHER_SERVICES))]
    assert set(SERVICES) <= set(reader.backend.read(before))


def test_a_table_that_never_holds_still_is_an_error_and_nothing_is_changed(reader: Reader) -> None:
    fill(reader, *OURS)
    removed = watch_removals(reader)
    more = [Destination("10.9.9.9", port) for port in range(1, 1001)]
    # Not after each datagram: a dump that is one row short again and again has no end.
    adding = [lambda row=row: reader.write(AddDestination(WEB, row)) for row in more]
    reader.during[Command.ADD_DESTINATION] = [step for add in adding for step in (add, lambda: None)]
    table = IPVSTable(scope=Scope.everything(), backend=reader.backend)
    with pytest.raises(SnapshotUnstable, match="another program changed the table during every one of our reads"):
        table.converge({WEB: OURS})
    assert removed == []
    reader.during.clear()
    table.converge({WEB: OURS})
    assert set(removed) <= set(more)
    assert reader.others.read() == Snapshot.of({WEB: OURS})
