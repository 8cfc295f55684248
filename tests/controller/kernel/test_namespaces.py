"""Namespaces of a directory, each with a double of its kernel: real namespaces, for what is told apart is their inodes."""

import os
import subprocess
import threading
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.namespaces import ManagedNamespace, Namespaces, NamespaceSpec
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.host.findings import Severity
from pyminuteman.host.netns.namespace_directory import DIRECTORY, Look, check_namespaces, look
from pyminuteman.ipvs import DrainPolicy, IPVSTable, IPVSUnavailableError, Scope
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.table.desired import DesiredState
from tests.support.controller.desired_states import MANAGED, WEB, state, vip
from tests.support.descriptors import nothing_left_open, open_descriptors
from tests.support.host_namespaces import Inside
from tests.support.tools import needs, root
from tests.support.waiting import until_async

pytestmark = needs(root())


@pytest.fixture
def blue() -> Iterator[Inside]:
    with Inside() as made:
        yield made


@pytest.fixture
def red() -> Iterator[Inside]:
    with Inside() as made:
        yield made


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    made = tmp_path / "netns"
    made.mkdir(mode=0o755)
    return made


def seen(directory: Path, known: Mapping[str, int] | None = None, most: int = 10) -> Look:
    """A look, after which nothing stays open."""
    found = look(directory, known or {}, most)
    for entry in found.entries.values():
        if entry.descriptor is not None:
            os.close(entry.descriptor)
    return found


def inode(namespace: Inside) -> int:
    return Path(namespace.path).stat().st_ino


# Entries


def test_a_file_with_a_namespace_path_is_a_valid_entry(directory: Path, blue: Inside, red: Inside) -> None:
    (directory / "5cf1a2c4-blue").write_text(blue.path)
    (directory / "red").write_text(red.path + "\n")
    (directory / ".hidden").write_text("whatever")
    found = seen(directory)
    assert {name: entry.identity for name, entry in found.entries.items()} == {"5cf1a2c4-blue": inode(blue), "red": inode(red)}
    assert found.problems == {}
    again = seen(directory, {"red": inode(red)})
    assert again.entries["red"].descriptor is None, "what is known is not opened again"


def test_a_mounted_namespace_is_a_valid_entry(directory: Path, blue: Inside) -> None:
    (directory / "blue").touch()
    subprocess.run(["mount", "--bind", blue.path, directory / "blue"], check=True)
    try:
        found = seen(directory)
    finally:
        subprocess.run(["umount", directory / "blue"], check=True)
    assert (found.entries["blue"].identity, found.problems) == (inode(blue), {})
    assert "it is empty: either it is still being written" in seen(directory).problems["blue"]


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "it is empty"),
        (b"run/netns/blue", "it must hold one absolute path"),
        (b"/run/netns/blue\n/run/netns/red", "it must hold one absolute path"),
        (b"/\xff", "it must hold one absolute path"),
        (b"/\0", "it must hold one absolute path"),
        (b"/" * 5000, "it must hold one absolute path"),
        (b"/no/such", "/no/such: No such file or directory"),
        (b"/etc/passwd", "/etc/passwd is not a network namespace"),
        (b"/proc/self/ns/mnt", "/proc/self/ns/mnt is a namespace, but not a network namespace"),
        (b"/proc/self/ns/net", "it is the network namespace of the host, which has the table anyway"),
    ],
)
def test_a_file_that_holds_anything_else_is_reported(directory: Path, content: bytes, reason: str) -> None:
    (directory / "one").write_bytes(content)
    found = seen(directory)
    assert found.entries == {}
    assert found.problems.keys() == {"one"}
    assert found.problems["one"].startswith(reason)


def test_an_invalid_entry_is_reported_and_blocks_no_other(directory: Path, blue: Inside) -> None:
    (directory / "blue").write_text(blue.path)
    (directory / "link").symlink_to(blue.path)
    (directory / "sub").mkdir()
    os.mkfifo(directory / "pipe")
    (directory / "same").write_text(blue.path)
    (directory / "a name\n").write_text(blue.path)
    found = seen(directory, {"blue": inode(blue)})
    assert found.entries.keys() == {"blue"}
    assert found.problems.keys() == {"link", "sub", "pipe", "same", "'a name\\n'"}
    assert found.problems["link"].startswith("it is a symbolic link, which is not followed")
    assert found.problems["same"] == "it is the network namespace of blue"
    assert (
        found.problems["sub"]
        == found.problems["pipe"]
        == "it is neither a network namespace nor a file that holds the path of one"
    )


def test_excess_namespaces_are_reported_and_served_ones_stay(directory: Path, blue: Inside, red: Inside) -> None:
    (directory / "blue").write_text(blue.path)
    (directory / "red").write_text(red.path)
    found = seen(directory, {"red": inode(red)}, most=1)
    assert found.entries.keys() == {"red"}
    assert found.problems == {DIRECTORY: f"{directory}: at most 1 namespaces are served: blue left out"}


def test_a_directory_that_anybody_may_write_to_is_not_believed(directory: Path, blue: Inside) -> None:
    (directory / "blue").write_text(blue.path)
    directory.chmod(0o777)
    found = seen(directory)
    assert found.entries == {}
    assert "anybody may write to this directory" in found.problems[DIRECTORY]
    assert "cannot be read: No such file" in seen(directory / "none").problems[DIRECTORY]


def test_doctor_lists_served_and_rejected_namespaces(directory: Path, blue: Inside) -> None:
    (directory / "blue").write_text(blue.path)
    (directory / "old").write_text("/no/such")
    with nothing_left_open():
        served, old = check_namespaces(directory)
    assert (served.ok, served.what) == (True, f"1 network namespaces of {directory} can be served")
    assert (old.id, old.severity, old.what) == (
        "namespaces.entry",
        Severity.WARNING,
        f"{directory}/old: /no/such: No such file or directory",
    )
    directory.chmod(0o777)
    assert [(finding.id, finding.severity) for finding in check_namespaces(directory)] == [
        ("namespaces.served", Severity.INFO),
        ("namespaces.directory", Severity.ERROR),
    ]


# The keeper


class Node:
    """What a node is for it: what is desired, and whose reconcilers there are."""

    def __init__(self, wanted: DesiredState) -> None:
        self.wanted = wanted
        self.reconcilers: dict[str, Reconciler] = {}

    def admit(self, reconciler: Reconciler) -> None:
        self.reconcilers[reconciler.name] = reconciler
        reconciler.want(self.wanted)

    def dismiss(self, reconciler: Reconciler) -> None:
        del self.reconcilers[reconciler.name]


class Bench:
    """Namespaces at work. Kernels are by inode, as they are in the world."""

    def __init__(self, directory: Path, ledgers: Path, options: dict[str, Any]) -> None:
        self.told: list[tuple[str, str]] = []
        self.kernels: dict[int, FakeKernel] = {}
        self.ledgers = ledgers
        self.opened: list[str] = []
        self.stuck: dict[str, threading.Event] = {}
        self.broken: set[str] = set()
        self.unmade: set[str] = set()
        self.on_exit = options.pop("on_exit", "keep")
        self.max_loss_percent = options.pop("max_loss_percent", 100.0)
        self.node = Node(state(vip(2)))
        times = {"scan_seconds": 0.05, "rescan_seconds": 0.05} | options
        self.namespaces = Namespaces(directory, make=self.make, ledgers=ledgers, emit=self.emit, **times)

    def emit(self, kind: str, text: str, data: Mapping[str, Any]) -> None:
        assert "namespace" in data
        self.told.append((kind, text))

    def texts(self, kind: str = "namespace") -> list[str]:
        return [text for event, text in self.told if event == kind]

    def make(self, spec: NamespaceSpec) -> ManagedNamespace:
        if spec.name in self.unmade:
            raise OSError("no memory")
        kernel = self.kernels.setdefault(Path(spec.path).stat().st_ino, FakeKernel())

        def open_table(scope: Scope, drain: DrainPolicy | None) -> IPVSTable:
            self.opened.append(spec.name)
            if spec.name in self.stuck:
                self.stuck[spec.name].wait(30)
            if spec.name in self.broken:
                raise IPVSUnavailableError("there is no IPVS in there")
            return IPVSTable(scope=scope, drain=drain, backend=kernel)

        options = ReconcilerOptions(
            scope=MANAGED, drain_seconds=0, max_loss_percent=self.max_loss_percent, on_exit=self.on_exit
        )
        ledger = Ledger(spec.ledger, boot="this")
        return ManagedNamespace(
            Reconciler(spec.name, open_table=open_table, ledger=ledger, options=options, emit=self.emit, limiter=spec.limiter)
        )

    def has(self, namespace: Inside) -> bool:
        kernel = self.kernels.get(inode(namespace))
        return kernel is not None and WEB in {service.key for service in kernel.read()}


@asynccontextmanager
async def bench(directory: Path, **options: Any) -> AsyncIterator[Bench]:
    one = Bench(directory, directory.parent / "state", options)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.namespaces.run, one.node)
        try:
            yield one
        finally:
            for event in one.stuck.values():
                event.set()
            nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_namespaces_that_come_get_the_table_and_those_that_go_keep_theirs(
    directory: Path, blue: Inside, red: Inside
) -> None:
    (directory / "blue").write_text(blue.path)
    async with bench(directory, on_exit="flush", forget_seconds=0.3) as one:
        await until_async(lambda: one.has(blue))
        (directory / "red").write_text(red.path)
        await until_async(lambda: one.has(red))
        assert one.node.reconcilers.keys() == {"blue", "red"}
        assert {path.name for path in one.ledgers.iterdir()} == {f"{inode(blue)}.json", f"{inode(red)}.json"}
        (directory / "blue").unlink()
        await until_async(lambda: one.node.reconcilers.keys() == {"red"})
        assert one.has(blue), "nothing is taken away in there"
        assert "blue: the namespace is no longer listed, and its IPVS table is left as it is" in one.texts()
        assert one.texts("sync_failed") == []
        await until_async(lambda: {path.name for path in one.ledgers.iterdir()} == {f"{inode(red)}.json"})
        one.node.reconcilers["red"].want(state(vip(1)))
        await until_async(lambda: one.node.reconcilers["red"].status.destinations == 1)
        open_before = len(open_descriptors())
    assert not one.has(red), "at its own end the daemon does with them as on_exit says"
    assert len(open_descriptors()) < open_before


@pytest.mark.trio
async def test_another_namespace_of_the_same_name_starts_anew_and_the_same_one_goes_on(
    directory: Path, blue: Inside, red: Inside
) -> None:
    (directory / "one").write_text(blue.path)
    async with bench(directory) as one:
        await until_async(lambda: one.has(blue))
        first = one.node.reconcilers["one"]
        (directory / "new").write_text(red.path)
        (directory / "new").replace(directory / "one")
        await until_async(lambda: one.has(red))
        assert one.node.reconcilers["one"] is not first
        assert "new" not in one.node.reconcilers
        (directory / "one").unlink()
        await until_async(lambda: not one.node.reconcilers)
        (directory / "one").write_text(red.path)
        await until_async(lambda: "one" in one.node.reconcilers and one.node.reconcilers["one"].status.syncs_total > 0)
        assert one.node.reconcilers["one"].status.foreign == (), "by its ledger it knows what is its own"


@pytest.mark.trio
async def test_each_namespace_holds_back_its_losses_and_keeps_unsettled_services(
    directory: Path, blue: Inside, red: Inside
) -> None:
    (directory / "blue").write_text(blue.path)
    (directory / "red").write_text(red.path)
    async with bench(directory, max_loss_percent=50.0) as one:
        await until_async(lambda: one.has(blue) and one.has(red))
        two = one.node.reconcilers["blue"], one.node.reconcilers["red"]
        for reconciler in two:
            reconciler.want(replace(state(), unknown=frozenset({WEB})))
            await reconciler.caught_up()
            assert reconciler.status.held is None
            reconciler.want(state())
            await reconciler.caught_up()
            assert reconciler.status.held is not None
        assert two[0].status.held is not None
        assert two[0].confirm(two[0].status.held.identity)
        await until_async(lambda: not one.has(blue))
        assert one.has(red)


@pytest.mark.trio
async def test_a_damaged_namespace_ledger_is_set_aside_and_its_services_recovered(directory: Path, blue: Inside) -> None:
    entry, name = directory / "blue", f"{inode(blue)}.json"
    entry.write_text(blue.path)
    async with bench(directory, forget_seconds=0.1) as one:
        await until_async(lambda: one.has(blue))
        entry.unlink()
        await until_async(lambda: not one.node.reconcilers)
        (one.ledgers / name).write_text("")
        entry.write_text(blue.path)
        await until_async(lambda: "blue" in one.node.reconcilers and one.node.reconcilers["blue"].status.syncs_total > 0)
        assert one.node.reconcilers["blue"].status.foreign == ()
        await trio.sleep(0.3)
        assert {path.name for path in one.ledgers.iterdir()} == {name, f"{name}.damaged"}
        entry.unlink()
        await until_async(lambda: not list(one.ledgers.iterdir()))


@pytest.mark.trio
async def test_a_bad_entry_is_reported_once_and_retried(directory: Path, blue: Inside) -> None:
    entry = directory / "blue"
    async with bench(directory) as one:
        entry.write_text("/no/such")
        await until_async(lambda: "blue: /no/such: No such file or directory" in one.texts())
        await trio.sleep(0.3)
        assert len(one.texts()) == 1
        (step,) = one.namespaces.status()
        assert (step.step, step.ok, step.reason) == ("namespaces", False, "blue: /no/such: No such file or directory")
        entry.write_text(blue.path)
        await until_async(lambda: one.has(blue) and one.namespaces.status()[0].ok)
        first = one.node.reconcilers["blue"]
        entry.write_text("")
        entry.write_text(blue.path)
        await trio.sleep(0.3)
        assert one.node.reconcilers["blue"] is first, "what is wrong for a moment ends nothing"
        entry.write_text("")
        await until_async(lambda: not one.node.reconcilers)


@pytest.mark.trio
async def test_a_directory_that_comes_later_is_found_and_one_that_cannot_be_read_ends_nothing(
    directory: Path, blue: Inside
) -> None:
    directory.rmdir()  # noqa: ASYNC240 - in memory, as all of this directory
    async with bench(directory) as one:
        await until_async(lambda: any("cannot be read: No such file" in text for text in one.texts()))
        directory.mkdir(mode=0o755)  # noqa: ASYNC240
        (directory / "blue").write_text(blue.path)
        await until_async(lambda: one.has(blue))
        directory.rename(directory.with_name("away"))  # noqa: ASYNC240
        await until_async(lambda: not one.namespaces.status()[0].ok)
        await trio.sleep(0.2)
        assert one.node.reconcilers.keys() == {"blue"}
        directory.with_name("away").rename(directory)
        await until_async(lambda: one.namespaces.status()[0].ok)


@pytest.mark.trio
async def test_a_reconciler_that_cannot_be_built_is_reported_and_retried(directory: Path, blue: Inside, red: Inside) -> None:
    (directory / "blue").write_text(blue.path)
    (directory / "red").write_text(red.path)
    async with bench(directory) as one:
        one.unmade.add("blue")
        await until_async(lambda: one.has(red) and "blue: no memory" in one.texts("sync_failed"))
        one.unmade.clear()
        await until_async(lambda: one.has(blue))


@pytest.mark.trio
async def test_a_stuck_or_broken_namespace_delays_no_other(directory: Path, blue: Inside, red: Inside) -> None:
    (directory / "blue").write_text(blue.path)
    async with bench(directory) as one:
        one.stuck["blue"] = threading.Event()
        await until_async(lambda: "blue" in one.opened)
        (directory / "red").write_text(red.path)
        await until_async(lambda: one.has(red))
        assert not one.has(blue)
        (directory / "blue").unlink()
        await until_async(lambda: any(text.startswith("blue: the namespace is no longer listed") for text in one.texts()))
        one.stuck.pop("blue").set()
        await until_async(lambda: "blue" not in one.node.reconcilers)
        one.broken.add("third")
        with Inside() as third:
            (directory / "third").write_text(third.path)
            await until_async(lambda: one.opened.count("third") > 1)
            await until_async(lambda: "there is no IPVS in there" in one.node.reconcilers["third"].status.error)
            assert len(one.texts("sync_failed")) == 1
            one.broken.clear()
            await until_async(lambda: one.has(third))
            await until_async(lambda: one.node.reconcilers["third"].status.error == "")
            (directory / "third").unlink()
            await until_async(lambda: "third" not in one.node.reconcilers)
