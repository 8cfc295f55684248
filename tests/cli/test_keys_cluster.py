"""``minuteman keys`` over a whole cluster.

The tests use the key files of three nodes, what the nodes tell of them by the real API, and commands run on each.
"""

import json
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.cli import exit_codes
from pyminuteman.membership import MemberStatus
from pyminuteman.membership.security.key_file import load_key_entries, load_key_file, revoked_in, save_key_file
from pyminuteman.membership.security.keys import Key
from tests.api.double import DEAD, ME, OTHER
from tests.api.running import Running
from tests.cli.conftest import Console

pytestmark = pytest.mark.concurrent

OLD, NEW = Key(b"a" * 32), Key(b"b" * 32)
NODES = {ME: "one", OTHER: "two", DEAD: "three"}
# In place of ssh: the command beside this interpreter, on the key file of that node.
# "reload" is a file that the double looks for.
SSH = """
import pathlib, subprocess, sys
directory, name, program, verb, *words = sys.argv[1:]
directory = pathlib.Path(directory)
with (directory / "log").open("a") as log:
    log.write(f"{name}: {' '.join([program, verb, *words])}\\n")
if (directory / f"{name}.unreachable").exists():
    sys.exit("Connection refused")
if verb == "reload":
    (directory / f"{name}.reloaded").write_text("")
    sys.exit(0)
own = [word.replace("/keys", f"/keys.{name}") for word in words]
sys.exit(subprocess.run([sys.executable, "-m", "pyminuteman", verb, *own]).returncode)
"""


class Cluster:
    """What the API tells of keys is what is in the files of the nodes as of their last reload."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.file = directory / "keys"
        self.running = Running(directory / "api.sock")
        double = self.running.double
        seen = double.seen
        alive = {node: replace(member, status=MemberStatus.ALIVE) for node, member in seen.members.items()}
        double.seen = replace(seen, members=alive)
        self.write(OLD)
        reload = double.reload

        async def reload_keys() -> Any:
            self.read("one")
            return await reload()

        double.reload = reload_keys  # type: ignore[method-assign]

    def look(self) -> None:
        """Hear from the other nodes that have read their files."""
        for mark in self.directory.glob("*.reloaded"):
            mark.unlink()
            self.read(mark.stem)

    def path(self, name: str) -> Path:
        return self.file if name == "one" else self.directory / f"keys.{name}"

    def write(self, *keys: Key, nodes: tuple[str, ...] = tuple(NODES.values())) -> None:
        for name in nodes:
            save_key_file(self.path(name), keys)
            self.read(name)

    def read(self, name: str) -> None:
        """The node reads its file, and tells the others."""
        self.running.tell("sync")  # so that no older answer is given
        double, keys = self.running.double, tuple(key.id for key in load_key_file(self.path(name)))
        if name == "one":
            double.seen = replace(double.seen, me=replace(double.seen.me, keys=keys))
            return
        members = {
            node: replace(member, record=replace(member.record, keys=keys)) if NODES[node] == name else member
            for node, member in double.seen.members.items()
        }
        double.seen = replace(double.seen, members=members)

    def become(self, name: str, status: MemberStatus) -> None:
        seen = self.running.double.seen
        members = {
            node: replace(member, status=status) if NODES[node] == name else member for node, member in seen.members.items()
        }
        self.running.double.seen = replace(seen, members=members)
        self.running.tell("sync")

    def held(self) -> dict[str, list[Key]]:
        return {name: load_key_file(self.path(name)) for name in NODES.values()}

    def all_hold(self, keys: list[Key]) -> bool:
        return all(found == keys for found in self.held().values())

    @property
    def log(self) -> str:
        return (self.directory / "log").read_text() if (self.directory / "log").exists() else ""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    found = Cluster(tmp_path)
    yield found
    found.running.end()


@pytest.fixture
def keys(cli: Console, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Any:
    fake = cli._sleep

    def sleep(seconds: float) -> None:
        fake(seconds)
        time.sleep(seconds)  # the server is a real one
        cluster.look()

    monkeypatch.setattr(cli, "_sleep", sleep)

    def call(verb: str, *words: str, **extra: Any) -> Any:
        if verb == "rotate":
            stand_in = cluster.directory / "ssh.py"
            stand_in.write_text(SSH)
            words = (str(cluster.file), "--via", f"{sys.executable} {stand_in} {cluster.directory} {{name}}", *words)
        return cli(verb, *words, "--socket", str(cluster.running.path), group="keys", **extra)

    return call


def test_keys_status_shows_who_uses_and_lacks_each_key(keys: Any, cli: Console, cluster: Cluster) -> None:
    cluster.write(NEW, OLD, nodes=("one",))
    cluster.write(OLD, NEW, nodes=("two",))
    cluster.become("three", MemberStatus.DOWN)
    said = keys("status")
    assert [line.split() for line in said.stdout.splitlines()[1:]] == [
        ["one*", "alive", str(NEW), str(OLD)],
        ["three", "down", str(OLD)],
        ["two", "alive", str(OLD), str(NEW)],
    ]
    assert f"{NEW}: used by 1 node; lacked by three (down)\n" in said.stderr
    assert f"{OLD}: used by 2 nodes; all nodes have it\n" in said.stderr
    rows = json.loads(keys("status", "-o", "json").stdout)["nodes"]
    assert rows[1]["uses"] == str(OLD)
    assert rows[0]["holds"] == [str(NEW), str(OLD)]
    assert cli("--socket", str(cluster.running.path), group="keys").stdout == said.stdout


def test_no_key_is_used_that_a_node_lacks(keys: Any, cluster: Cluster) -> None:
    cluster.write(OLD, NEW, nodes=("one", "two"))
    use = ("use", str(cluster.file), str(NEW))
    assert f"the key {NEW} is not on three, which could then no longer read" in keys(*use, expect=exit_codes.FAILED).stderr
    cluster.become("three", MemberStatus.DOWN)
    assert "three (down)" in keys(*use, expect=exit_codes.FAILED).stderr
    assert load_key_file(cluster.file) == [OLD, NEW]
    cluster.become("three", MemberStatus.LEFT)
    keys(*use)
    assert load_key_file(cluster.file) == [NEW, OLD]


def test_no_key_is_removed_that_a_node_uses(keys: Any, cluster: Cluster) -> None:
    cluster.write(NEW, OLD)
    cluster.write(OLD, NEW, nodes=("two",))
    remove = ("remove", str(cluster.file), str(OLD))
    assert f"the key {OLD} is used by two, whose messages this node" in keys(*remove, expect=exit_codes.FAILED).stderr
    keys(*remove, "--force")
    assert load_key_file(cluster.file) == [NEW]


def test_the_file_of_another_cluster_is_not_compared(keys: Any, cluster: Cluster) -> None:
    other = cluster.directory / "other"
    save_key_file(other, [Key(b"c" * 32), NEW])
    keys("use", str(other), str(NEW))
    assert load_key_file(other)[0] == NEW


def test_a_rotation_of_the_whole_cluster(keys: Any, cluster: Cluster) -> None:
    said = keys("rotate").stderr
    (new,) = load_key_file(cluster.file)
    assert new != OLD
    assert cluster.all_hold([new])
    assert said == (
        f"3 nodes can be reached, with {cluster.file}\nall have {new}\nall use {new}\nall have only {new}\n"
    )  # fmt: skip
    assert new.text not in cluster.log, "a key is no argument"
    steps = [line.split()[2:4] for line in cluster.log.splitlines() if " keys " in line]
    assert [verb for _, verb in steps] == ["list"] * 2 + ["add"] * 2 + ["use"] * 2 + ["remove"] * 2


def test_an_unreachable_node_stops_rotation_before_any_change(keys: Any, cluster: Cluster) -> None:
    (cluster.directory / "two.unreachable").touch()
    said = keys("rotate", expect=exit_codes.FAILED).stderr
    assert "two: Connection refused\nnothing was changed\n" in said
    assert cluster.all_hold([OLD])


def test_an_interrupted_rotation_can_be_resumed(keys: Any, cli: Console, cluster: Cluster) -> None:
    cluster.write(OLD, NEW, nodes=("one", "three"))
    assert "an earlier rotation has not finished" in keys("rotate", expect=exit_codes.FAILED).stderr
    assert set(cluster.held()["two"]) == {OLD}

    def interrupt() -> None:
        raise KeyboardInterrupt

    cli.at_sleep = [interrupt]
    again = f"to resume: minuteman keys rotate {cluster.file} --to {NEW}"
    said = keys("rotate", "--to", str(NEW), "--without", "three", expect=exit_codes.INTERRUPTED).stderr
    assert f"{again} --via '{sys.executable} " in said
    assert f"' --socket {cluster.running.path} --without three\n" in said
    keys("rotate", "--to", str(NEW))
    assert cluster.all_hold([NEW])


def test_a_node_that_is_away_is_named_and_may_be_left_out(keys: Any, cluster: Cluster) -> None:
    cluster.become("three", MemberStatus.DOWN)
    said = keys("rotate", expect=exit_codes.FAILED).stderr
    assert "three (down): unreachable, and would be cut off" in said
    assert cluster.all_hold([OLD])
    assert "there is no node tree" in keys("rotate", "--without", "tree", expect=exit_codes.FAILED).stderr
    said = keys("rotate", "--without", "three").stderr
    assert f"cut off until they get this node's {cluster.file}: three (down)\n" in said
    held = cluster.held()
    assert held["three"] == [OLD]
    assert held["one"] == held["two"] != [OLD]
    assert [revoked_in(load_key_entries(cluster.path(name))) for name in ("one", "two")] == [{OLD.id}] * 2


def test_a_via_with_an_open_quote_is_a_usage_error(cli: Console, cluster: Cluster) -> None:
    words = ("rotate", str(cluster.file), "--via", "ssh '{name}", "--socket", str(cluster.running.path))
    assert "--via: No closing quotation" in cli(*words, group="keys", expect=2).stderr


def test_a_rotation_dry_run_changes_nothing(keys: Any, cluster: Cluster) -> None:
    assert "3 nodes can be reached" in keys("rotate", "--dry-run").stderr
    assert cluster.all_hold([OLD])


def test_rotate_takes_the_file_from_the_configuration(cli: Console, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    config = cluster.directory / "config.toml"
    monkeypatch.setattr("pyminuteman.cli.config_options.CONFIG", config)
    words = ("rotate", "--dry-run", "--via", "true {name}", "--socket", str(cluster.running.path))
    assert "name the key file" in cli(*words, group="keys", expect=2).stderr
    config.write_text("cluster.insecure = true")
    assert "has no cluster.key_file" in cli(*words, group="keys", expect=2).stderr
    config.write_text(f'cluster.key_file = "{cluster.file}"')
    assert f"3 nodes can be reached, with {cluster.file}" in cli(*words, group="keys").stderr
