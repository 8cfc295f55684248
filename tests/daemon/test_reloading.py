"""What a reload makes count: a whole node that is made from a file, with a double of the kernel."""

import importlib
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from pyminuteman.config.load import load_config
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.claims.entries import WRITTEN
from pyminuteman.controller.node_api import Reloaded
from pyminuteman.controller.status.reader import default_checks, vip_verdicts
from pyminuteman.daemon.reloading import Reloader
from pyminuteman.errors import ConfigurationError, MinutemanError
from pyminuteman.membership import Key, KeyringError, save_key_file
from pyminuteman.node import open_node
from pyminuteman.node.node import parts_of
from pyminuteman.sources.push import PushSource
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.model import VIP, Backend, VIPKey
from tests.support.daemon_log import log  # noqa: F401 - a fixture
from tests.support.waiting import PATIENCE_SECONDS, until_async

WEB = VIPKey.tcp("11.0.0.1", 80)


class Files:
    """A configuration, and the files of VIPs that it names. Each section is replaced by saying it anew."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.sections: dict[str, str] = {
            "node": f'bind = "127.0.0.1:0"\naddresses = ["10.0.0.1"]\nstate_directory = "{directory}"',
            "ipvs": 'managed = ["11.0.0.0/8"]\nmax_loss_percent = 100\ndrain_seconds = 0',
            "names": 'ipv6_range = ""',
            "health": 'check = ""',
            "api": f'socket = "{directory / "api.sock"}"',
        }
        self.sources: dict[str, str] = {}
        self.source("files")
        self.vips("files", WEB, 8080)

    def place(self, name: str) -> str:
        return f"file:{self.directory / name}.toml"

    def source(self, name: str, more: str = "", place: str = "") -> None:
        self.sources[name] = f'name = "{name}"\nplace = "{place or self.place(name)}"\n{more}'

    def vips(self, name: str, key: VIPKey | None, *ports: int) -> None:
        """Have a file say this; None: nothing that can be read."""
        rows = "".join(f'[[vip.backend]]\naddress = "10.0.0.1"\nport = {port}\n' for port in ports)
        text = "nonsense" if key is None else f'[[vip]]\nlisten = "{key}"\n{rows}'
        (self.directory / f"{name}.new").write_text(text)
        (self.directory / f"{name}.new").replace(self.directory / f"{name}.toml")

    def load(self) -> Configuration:
        path = self.directory / "config.toml"
        text = "".join(f"[{name}]\n{body}\n" for name, body in self.sections.items())
        path.write_text(text + "".join(f"[[source]]\n{body}\n" for body in self.sources.values()))
        return load_config(path)


class Bench:
    """The node at work."""

    def __init__(self, files: Files, reloading: Reloader, kernel: FakeKernel) -> None:
        self.files, self.reloading, self.kernel, self.node = files, reloading, kernel, reloading.parts.runner

    async def reload(self) -> Reloaded:
        return await self.reloading.reload()

    def weights(self) -> dict[str, int]:
        """What the kernel has, by service and destination."""
        snapshot = self.kernel.read()
        return {
            f"{service.key.address}:{service.key.port} {row.port}": row.weight
            for service in snapshot
            for row in snapshot.destinations(service.key)
        }

    def publishes(self, address: str) -> bool:
        """Whether the node's entries in the store mention this address."""
        return any(address.encode() in value or address in key for key, value in self.node.store.own().items())

    async def looked(self) -> None:
        """The kernel's table was read once more, and all is as desired."""
        before = self.node.reconcilers[""].status.syncs_total
        self.node.resync()
        await until_async(lambda: self.node.reconcilers[""].status.syncs_total > before)


@asynccontextmanager
async def bench(files: Files) -> AsyncIterator[Bench]:
    kernel = FakeKernel()
    async with open_node(settings=files.load(), kernel=kernel) as node:
        one = Bench(files, Reloader(parts=parts_of(node), load=files.load), kernel)
        with trio.fail_after(PATIENCE_SECONDS):
            await one.node.ready.wait()
        yield one


ALL = {"11.0.0.1:80 8080": 1}


@pytest.fixture
def files(tmp_path: Path) -> Files:
    return Files(tmp_path)


# -- nothing ---------------------------------------------------------------------------------------------------------------


@pytest.mark.trio
async def test_reloads_that_change_nothing_write_nothing(files: Files) -> None:
    files.source("more", 'publish = "all"\n[source.health]\ncheck = "exec:/bin/true"\ntimeout_seconds = 60\nfall = 9')
    files.vips("more", VIPKey.tcp("11.0.0.2", 80), 1, 2)
    async with bench(files) as one:
        await until_async(lambda: [health.confirmed for health in default_checks(one.node).values()] == [True, True])
        # Between the first pass and the second, the unchecked backend was out.
        # The kernel may not have caught up with either yet.
        await one.looked()
        await until_async(lambda: list(one.weights().values()) == [1, 1, 1])
        await one.looked()
        await until_async(lambda: one.publishes("11.0.0.1") and one.publishes("11.0.0.2"))
        await until_async(lambda: dict(one.node.store.own()).get(WRITTEN) == b"files\nmore")  # the new files are quiet
        operations, said = one.kernel.operations, dict(one.node.store.own())
        runners, version = list(one.node.runners), one.node.membership.me
        for _ in range(30):
            reads = one.kernel.reads
            assert await one.reload() == Reloaded()
            await until_async(lambda reads=reads: one.kernel.reads > reads)  # type: ignore[misc]
        await one.looked()
        assert one.kernel.operations == operations
        assert dict(one.node.store.own()) == said
        assert list(one.node.runners) == runners
        assert one.node.membership.me == version
        assert one.node.events.counts["reload"] == 30


@pytest.mark.trio
async def test_an_invalid_reload_changes_nothing(files: Files) -> None:
    async with bench(files) as one:
        await until_async(lambda: one.weights() == ALL)
        good = one.reloading.parts.configurator.config
        files.sections["ipvs"] += "\naudit_seconds = 0.1"
        files.source("more")
        with pytest.raises(
            ConfigurationError, match=r"config.toml: line \d+ \(ipvs.audit_seconds\): .* is not a number from 1"
        ):
            await one.reload()
        assert (one.reloading.parts.configurator.config, [runner.name for runner in one.node.runners]) == (good, ["files"])
        (event,) = (event for event in one.node.events.since(0) if event.kind == "reload")
        assert "nothing was changed: " in event.text
        assert "ipvs.audit_seconds" in dict(one.reloading.problems())["reload"]
        files.sections["ipvs"] = files.sections["ipvs"].replace("audit_seconds = 0.1", "audit_seconds = 7")
        assert (await one.reload()).changes == ("source.more: added", "ipvs.audit_seconds: 60.0 -> 7.0")
        assert [runner.name for runner in one.node.runners] == ["files", "more"]


@pytest.mark.trio
async def test_a_pending_restart_is_reported_until_the_key_is_reverted(files: Files) -> None:
    async with bench(files) as one:
        files.sections["node"] += '\nname = "web1"'
        files.sections["log"] = 'level = "error"'
        first = await one.reload()
        assert first.restart == ('node.name: "" -> "web1"',)
        assert "systemctl restart" in dict(one.reloading.problems())["restart"]
        assert first.changes == ('log.level: "info" -> "error"',)
        assert await one.reload() == Reloaded((), first.restart, first.remarks)
        files.sections["node"] = files.sections["node"].replace('\nname = "web1"', "")
        files.sections["log"] = ""
        assert await one.reload() == Reloaded(('log.level: "error" -> "info"',), (), first.remarks)
        assert list(one.reloading.problems()) == []


# -- sources ---------------------------------------------------------------------------------------------------------------


@pytest.mark.trio
async def test_sources_come_and_go_and_those_that_stay_are_not_opened_again(files: Files) -> None:
    async with bench(files) as one:
        await until_async(lambda: one.weights() == ALL)
        first = one.node.runners[0]
        reader = first.source
        files.source("more")
        files.vips("more", VIPKey.tcp("11.0.0.2", 80), 1)
        assert (await one.reload()).changes == ("source.more: added",)
        await until_async(lambda: one.weights() == {**ALL, "11.0.0.2:80 1": 1})
        assert (one.node.runners[0], one.node.runners[0].source) == (first, reader)
        del files.sources["more"]
        assert (await one.reload()).changes == ("source.more: removed",)
        await until_async(lambda: one.weights() == ALL)
        await until_async(lambda: not one.publishes("11.0.0.2"))
        files.vips("more", VIPKey.tcp("11.0.0.2", 80), 2)  # nobody reads it any more
        files.vips("files", WEB, 8081)
        await until_async(lambda: one.weights() == {"11.0.0.1:80 8081": 1})
        assert (one.node.runners[0], one.node.runners[0].source) == (first, reader)
        assert not one.node.events.counts.get("refused")


@pytest.mark.trio
@pytest.mark.parametrize("client_hangs_up", [False, True])
async def test_a_removed_source_loses_its_vips_while_the_store_hangs(
    files: Files, monkeypatch: pytest.MonkeyPatch, client_hangs_up: bool
) -> None:
    client = trio.CancelScope()

    async def hang(*_: object) -> None:
        if client_hangs_up:
            client.cancel()
        await trio.sleep_forever()

    files.source("more")
    files.vips("more", VIPKey.tcp("11.0.0.2", 80), 1)
    async with bench(files) as one:
        await until_async(lambda: one.weights() == {**ALL, "11.0.0.2:80 1": 1})
        monkeypatch.setattr(one.node.publisher, "publish", hang)
        del files.sources["more"]
        with trio.fail_after(PATIENCE_SECONDS), client:
            assert (await one.reload()).changes == ("source.more: removed",)
        await until_async(lambda: one.weights() == ALL)


@pytest.mark.trio
async def test_a_moved_source_keeps_its_state_until_it_is_read(files: Files) -> None:
    async with bench(files) as one:
        await until_async(lambda: one.weights() == ALL)
        operations = one.kernel.operations
        files.vips("other", None)
        files.source("files", place=files.place("other"))
        assert (await one.reload()).changes[0].startswith("source.files.place: ")
        await until_async(lambda: one.node.runners[0].source.status.failures > 0)
        await one.reload()
        await one.looked()
        assert (one.weights(), one.kernel.operations) == (ALL, operations), "it fails there: what was read before stands"
        await until_async(lambda: one.node.events.counts["source_failing"] == 1)
        files.vips("files", WEB, 1)  # where it was read before
        files.vips("other", WEB, 8080, 8081)
        await until_async(lambda: one.weights() == {**ALL, "11.0.0.1:80 8081": 1})
        await until_async(lambda: one.node.events.counts["source_good"] == 1)
        files.source("files", place="push:")
        await one.reload()
        pushed = one.node.runners[0].source
        assert isinstance(pushed, PushSource)
        await one.looked()
        assert len(one.weights()) == 2
        pushed.push([VIP(WEB, (Backend("10.0.0.1", 5),))])
        await until_async(lambda: one.weights() == {"11.0.0.1:80 5": 1})


@pytest.mark.trio
async def test_a_reload_applies_publish_options(files: Files) -> None:
    async with bench(files) as one:
        await until_async(lambda: bool(one.node.store.own()) and one.weights() == ALL)
        operations = one.kernel.operations
        files.source("files", 'publish = "none"')
        assert (await one.reload()).changes == ('source.files.publish: "all" -> "none"',)
        others = {"boot/host", "written-sources", "checked/off/10.0.0.1:8080"}
        await until_async(lambda: one.node.store.own().keys() == others)
        files.source("files", 'publish = "own"')
        await one.reload()
        await until_async(lambda: any(key.startswith("vip/") for key in one.node.store.own()))
        await one.looked()
        assert (one.weights(), one.kernel.operations) == (ALL, operations), "on this node it counted all the time"
        assert "vip_removed" not in one.node.events.counts


@pytest.mark.trio
async def test_a_reload_applies_silence_settings(files: Files) -> None:
    async with bench(files) as one:
        await until_async(lambda: one.weights() == ALL)
        files.vips("files", None)
        await until_async(lambda: one.node.runners[0].source.status.failures > 0)
        await trio.sleep(1.1)
        files.source("files", 'on_silence = "withdraw"\nsilence_seconds = 1')
        assert len((await one.reload()).changes) == 2
        await until_async(lambda: one.weights() == {})
        files.source("files")
        await one.reload()
        await until_async(lambda: one.weights() == ALL)
        files.source("files", 'on_silence = "withdraw"\nsilence_seconds = 1')
        await one.reload()
        await until_async(lambda: one.weights() == {})
        files.vips("other", None)
        files.source("files", 'on_silence = "withdraw"\nsilence_seconds = 1', place=files.place("other"))
        await one.reload()
        await one.looked()
        assert one.weights() == {}, "what is withdrawn does not come back because it is read elsewhere"


# -- health ----------------------------------------------------------------------------------------------------------------


def script(directory: Path) -> Path:
    """A check of all, that fails while there is a file named as the port."""
    path = directory / "check"
    path.write_text(f'#!/bin/sh\ntest ! -e "{directory}/sick-$2"\n')
    path.chmod(0o755)
    return path


FAST = "interval_seconds = 0.05\nrise = 1\nfall = 1"


@pytest.mark.trio
async def test_each_source_uses_its_own_health_check(files: Files) -> None:
    path = script(files.directory)
    for port in (8080, 1, 2):
        (files.directory / f"sick-{port}").touch()
    files.sections["health"] = f'check = "exec:{path}"\ntimeout_seconds = 60\n{FAST}'
    files.vips("files", WEB, 8080, 8082)
    files.source("more", '[source.health]\ncheck = ""')
    files.vips("more", VIPKey.tcp("11.0.0.2", 80), 1, 3)
    async with bench(files) as one:
        general = {"11.0.0.1:80 8080": 0, "11.0.0.1:80 8082": 1}
        await until_async(lambda: one.weights() == {**general, "11.0.0.2:80 1": 1, "11.0.0.2:80 3": 1})
        assert len(one.node.monitor.known()) == 2

        files.source("more", "[source.health]\nfall = 2")
        await one.reload()
        await until_async(lambda: one.weights() == {**general, "11.0.0.2:80 1": 0, "11.0.0.2:80 3": 1})
        files.sections["health"] = files.sections["health"].replace("fall = 1", "fall = 3")
        # A backend has weight 0 before its first check too, so the weights do not prove that all have been checked.
        await until_async(lambda: all(health.confirmed for health in one.node.monitor.known().values()))
        before = dict(one.node.monitor.known())
        assert (await one.reload()).changes == ("health.fall: 1 -> 3",)
        await one.looked()
        after = one.node.monitor.known()
        assert {key: health.healthy for key, health in after.items()} == {key: health.healthy for key, health in before.items()}
        (files.directory / "sick-8080").unlink()
        await until_async(lambda: one.weights()["11.0.0.1:80 8080"] == 1)

        files.sections["health"] = 'check = ""'
        files.source("more", '[source.health]\ncheck = ""')
        await one.reload()
        await until_async(lambda: set(one.weights().values()) == {1})
        await until_async(lambda: not one.node.monitor.known())
        await until_async(lambda: not any(key.startswith("unhealthy/") for key in one.node.store.own()))


@pytest.mark.trio
async def test_of_two_sources_that_want_a_backend_the_first_that_has_it_checked_counts(files: Files) -> None:
    path = script(files.directory)
    files.vips("files", WEB, 8080)
    files.source("second", f'[source.health]\ncheck = "exec:{path}"\n{FAST}\ntimeout_seconds = 60')
    files.source("third", '[source.health]\ncheck = "exec:/bin/false"\ntimeout_seconds = 60')
    for name, address in (("second", "11.0.0.2"), ("third", "11.0.0.3")):
        files.vips(name, VIPKey.tcp(address, 80), 8080)
    async with bench(files) as one:
        await until_async(lambda: len(one.weights()) == 3)
        await until_async(
            lambda: [(health.healthy, health.confirmed) for health in default_checks(one.node).values()] == [(True, True)]
        )
        await until_async(
            lambda: [found.own.healthy for found in vip_verdicts(one.node).values() if found.own] == [False]
        )  # the third's own
        (files.directory / "sick-8080").touch()
        await until_async(lambda: any(key.startswith("unhealthy/") for key in one.node.store.own()))


# -- policy, ipvs, log, api, keys ------------------------------------------------------------------------------------------


@pytest.mark.trio
async def test_a_reload_applies_the_policy(files: Files) -> None:
    async with bench(files) as one:
        await until_async(lambda: one.weights() == ALL)
        files.sections["policy"] = 'denied = ["11.0.0.1"]'
        assert (await one.reload()).changes == ('policy.denied: [] -> ["11.0.0.1"]',)
        await until_async(lambda: one.weights() == {})
        files.sections["policy"] = ""
        await one.reload()
        await until_async(lambda: one.weights() == ALL)


@pytest.mark.trio
async def test_a_reload_applies_ipvs_options(files: Files) -> None:
    async with bench(files) as one:
        await until_async(lambda: one.weights() == ALL)
        reconciler = one.node.reconcilers[""]
        base = 'managed = ["11.0.0.0/8", "12.0.0.0/8"]'

        async def ipvs(more: str) -> None:
            files.sections["ipvs"] = f"{base}\n{more}"
            await one.reload()
            await one.looked()

        # max_loss_percent holds back, and lets go
        files.vips("files", WEB, 8080, 8081)
        await until_async(lambda: len(one.weights()) == 2)
        files.sections["ipvs"] = base + "\nmax_loss_percent = 10\ndrain_seconds = 0"
        await one.reload()
        files.vips("files", WEB, 8081)
        await until_async(lambda: reconciler.status.held is not None)
        assert len(one.weights()) == 2
        files.sections["ipvs"] = base + "\nmax_loss_percent = 100\ndrain_seconds = 0"
        await one.reload()
        await until_async(lambda: one.weights() == {"11.0.0.1:80 8081": 1})

        # drain_seconds
        await ipvs("max_loss_percent = 100\ndrain_seconds = 600")
        snapshot = one.kernel.read()
        ((key, row),) = [(service.key, row) for service in snapshot for row in snapshot.destinations(service.key)]
        one.kernel.connect(key, row, active=1)
        files.vips("files", WEB, 8082)
        await until_async(lambda: one.weights() == {"11.0.0.1:80 8081": 0, "11.0.0.1:80 8082": 1})
        await one.looked()
        assert reconciler.status.draining == 1
        one.kernel.connect(key, row, active=0)
        await until_async(lambda: one.weights() == {"11.0.0.1:80 8082": 1})

        # managed, exclude and adopt
        files.vips("files", VIPKey.tcp("12.0.0.1", 80), 1)
        await until_async(lambda: "12.0.0.1:80 1" in one.weights())
        await ipvs('max_loss_percent = 100\ndrain_seconds = 0\nexclude = ["12.0.0.0/8"]')
        files.vips("files", VIPKey.tcp("12.0.0.1", 80), 2)
        await one.looked()
        assert one.weights() == {"12.0.0.1:80 1": 1}, "somebody else's, come what may"
        await ipvs("max_loss_percent = 100\ndrain_seconds = 0")
        await until_async(lambda: one.weights() == {"12.0.0.1:80 2": 1})


@pytest.mark.trio
async def test_a_reload_applies_on_exit(files: Files) -> None:
    async with bench(files) as one:
        await until_async(lambda: one.weights() == ALL)
        files.sections["ipvs"] += '\non_exit = "flush"'
        await one.reload()
        kernel = one.kernel
    assert not kernel.services


@pytest.mark.trio
async def test_a_reload_applies_the_audit_interval(files: Files) -> None:
    async with bench(files) as one:
        await until_async(lambda: one.weights() == ALL)
        files.sections["ipvs"] += "\naudit_seconds = 1"
        await one.reload()
        await one.looked()
        reads = one.kernel.reads
        await until_async(lambda: one.kernel.reads >= reads + 3)  # with 60 s between two, this would not come


@pytest.mark.trio
async def test_a_reload_applies_log_settings_and_logs_warnings(files: Files, capsys: pytest.CaptureFixture[str]) -> None:
    async with bench(files) as one:
        files.sections["log"] = 'level = "warning"\nformat = "json"'
        files.sections["ipvs"] += '\nadopt = "everything"'
        done = await one.reload()
        assert logging.getLogger("pyminuteman").level == logging.WARNING
        (remark,) = done.remarks
        assert remark.startswith("ipvs.adopt: the daemon removes every service in the managed networks")
        assert f'"message": "configuration: {remark}"' in capsys.readouterr().err


class API:
    """Takes what it is given, or has broken files."""

    def __init__(self) -> None:
        self.broken = False
        self.taken: list[Any] = []

    def renewal(self, options: Any) -> Callable[[], None]:
        if self.broken:
            raise ConfigurationError("token", "", "holds no token")
        return lambda: self.taken.append(options)


@pytest.mark.trio
async def test_a_reload_tries_a_token_file_that_only_a_restart_would_use(files: Files) -> None:
    token = files.directory / "token"
    async with bench(files) as one:
        files.sections["api"] += f'\ntcp = "127.0.0.1:61421"\ntoken_file = "{token}"'
        with pytest.raises(ConfigurationError, match="token: cannot be read"):
            await one.reload()
        token.touch(0o600)
        token.write_text("read " + "7" * 64)
        assert any("api.token_file" in line for line in (await one.reload()).restart)


@pytest.mark.trio
async def test_a_reload_applies_api_settings_unless_a_file_is_invalid(files: Files) -> None:
    async with bench(files) as one:
        api = one.reloading.api = API()
        api.broken = True
        files.sections["api"] += '\nhosts = ["lb.example"]\nmetrics_labels = ["proto"]'
        files.source("more")
        with pytest.raises(ConfigurationError, match="holds no token"):
            await one.reload()
        assert ([runner.name for runner in one.node.runners], api.taken) == (["files"], [])
        api.broken = False
        await one.reload()
        (options,) = api.taken
        assert (options.hosts, options.metrics_labels) == (("lb.example",), ("proto",))


@pytest.mark.trio
async def test_the_key_file_is_read_again(files: Files) -> None:
    path = files.directory / "keyring"
    old, new = Key.generate(), Key.generate()
    save_key_file(path, [old])
    files.sections["cluster"] = f'key_file = "{path}"'
    async with bench(files) as one:
        assert one.node.membership.me.keys == (old.id,)
        save_key_file(path, [old, new])
        assert (await one.reload()).changes == (f"cluster.key_file: holding {old.id.hex()}, {new.id.hex()}; the first seals",)
        save_key_file(path, [new])
        await one.reload()
        assert one.node.membership.me.keys == (new.id,)
        path.write_text("nonsense")
        files.source("more")
        with pytest.raises(KeyringError, match="line 1: not a key"):
            await one.reload()
        assert (one.node.membership.me.keys, len(one.node.runners)) == ((new.id,), 1)
        await one.node.membership.leave()
        save_key_file(path, [new, old])
        with pytest.raises(MinutemanError, match="has left"):
            await one.reload()
        assert len(one.node.runners) == 1


@pytest.mark.trio
async def test_two_reloads_at_once_take_turns(files: Files) -> None:
    async with bench(files) as one:
        files.source("more")
        found: list[Reloaded] = []

        async def reload() -> None:
            found.append(await one.reload())

        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(reload)
        assert sorted(len(done.changes) for done in found) == [0, 0, 0, 0, 1]
        assert [runner.name for runner in one.node.runners] == ["files", "more"]


@pytest.mark.trio
@pytest.mark.parametrize("error", [OSError(24, "Too many open files"), AttributeError("of another release")], ids=repr)
async def test_a_source_whose_code_cannot_be_loaded_fails_only_the_reload(
    files: Files, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    def import_module(name: str) -> object:
        if "consul" in name:
            raise error
        return importlib.import_module(name)

    async with bench(files) as one:
        files.source("consul", place="consul:http://127.0.0.1:1")
        monkeypatch.setattr("pyminuteman.sources.options.import_module", import_module)
        with pytest.raises(MinutemanError, match="systemctl restart minuteman"):
            await one.reload()
        assert str(error) in dict(one.reloading.problems())["reload"]
        assert [runner.name for runner in one.node.runners] == ["files"]


@pytest.mark.trio
async def test_a_reload_reads_the_target_of_a_link(files: Files) -> None:
    link, target = files.directory / "linked/web.toml", files.directory / "files.toml"
    link.parent.mkdir()
    link.symlink_to(target)
    files.source("files", place=f"file:{link.parent}")
    async with bench(files) as one:
        await until_async(lambda: one.weights() == ALL)
        files.vips("files", WEB, 8081)
        assert (await one.reload()).changes == ("source files: its files have changed",)
        await until_async(lambda: one.weights() == {"11.0.0.1:80 8081": 1})
        assert not (await one.reload()).changes
