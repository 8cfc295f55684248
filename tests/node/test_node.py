"""A node inside a program, on the double of the kernel. tests/kernel/test_embedded_node.py has the real one."""

import errno
from ipaddress import ip_network

import pytest
import trio

from pyminuteman import VIP, Backend, ConfigurationError, Destination, IPVSTable, Scope, Service, open_node
from pyminuteman.config.document import read_config
from pyminuteman.membership import HostNotReady, Key, Keyring, KeyringError, open_membership, save_key_file
from pyminuteman.membership.security.key_file import KeyEntry, with_revoked
from pyminuteman.node import NoSuchThing, NotBalanced, NotNow
from pyminuteman.node.node import parts_of
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.push import PushSource
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.model import VIPKey, VIPName, VIPSettings
from tests.support.node.one_vip import BOTH, ONE, THREE, TWO, WEB, member, rows
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio


def document(path, listen, backend):
    path.write_text(f'[[vip]]\nlisten = "tcp://{listen}"\nbackend = [{{ address = "{backend}", port = 80 }}]\n')
    return path


# VIPs


async def test_set_vips_returns_when_the_kernel_has_them():
    kernel = FakeKernel()
    async with open_node(kernel=kernel) as node:
        for number in range(1, 20):
            vips = [WEB, VIP.udp("11.0.0.1", number, [ONE]), VIP.tcp("198.18.0.2", 80, [Backend("10.0.0.9", 80, number)])]
            assert await node.set_vips([*vips, *(VIP.tcp("11.0.1.1", port, [ONE]) for port in range(1, 30))]) is None
            found = rows(kernel)
            assert (found["198.18.0.2:80"], found[f"11.0.0.1:{number}"]) == ({"10.0.0.9": number}, {"10.0.0.5": 1})
            assert f"11.0.0.1:{number - 1}" not in found
        assert (await node.status()).summary.text == "All is well: 32 VIPs, 1 node"
    assert rows(kernel) == found, "the kernel keeps balancing, and the test can still read it"


@pytest.mark.parametrize(
    ("vip", "words"),
    [
        (VIP.tcp("10.200.0.1", 80, [ONE]), r"10\.200\.0\.1:80.*ipvs\.managed.*networks="),
        (VIP.tcp("198.18.0.2", 80, [Backend("127.0.0.1", 80)]), r"backend 127\.0\.0\.1:80 of .*loopback"),
        (VIP.tcp("198.18.0.2", 80, [Backend("fd00::5", 80)]), r"backend \[fd00::5\]:80 is left out: .*address family"),
        (VIP.tcp("198.18.0.2", 80, [ONE], VIPSettings(scheduler="nonesuch")), r"198\.18\.0\.2:80 is not in the kernel"),
        (VIP.tcp("198.19.0.1", 80, [ONE]), r"198\.19\.0\.1 is not managed here"),
        (VIP.tcp(VIPName("web", "app"), 80, [ONE]), "has no address"),
    ],
)
async def test_a_refusal_is_an_error_and_the_other_vips_work(vip, words):
    kernel = FakeKernel()
    settings = {
        "ipvs": {"managed": ["198.18.0.0/15"], "exclude": ["198.19.0.0/16"]},
        "names": {"ipv4_range": "", "ipv6_range": ""},
    }
    async with open_node(kernel=kernel, settings=settings) as node:
        with pytest.raises(NotBalanced, match=words) as caught:
            await node.set_vips([WEB, vip])
        assert len(caught.value.problems) == 1
        assert rows(kernel)["198.18.0.1:80"] == BOTH["198.18.0.1:80"]
        assert await node.set_vips([WEB]) is None


async def test_networks_adds_to_where_vips_may_be():
    kernel = FakeKernel()
    async with open_node(kernel=kernel, networks=[ip_network("10.200.0.0/16")]) as node:
        await node.set_vips([WEB, VIP.tcp("10.200.0.1", 80, [ONE])])
    assert len(rows(kernel)) == 2


async def test_the_service_of_another_program_is_left_alone_and_reported():
    kernel = FakeKernel()
    IPVSTable(scope=Scope.everything(), backend=kernel).converge({Service.tcp("198.18.0.1", 80): [Destination("10.9.9.9", 1)]})
    async with open_node(kernel=kernel) as node:
        with pytest.raises(NotBalanced, match=r"ipvs\.adopt"):
            await node.set_vips([WEB])
    assert rows(kernel) == {"198.18.0.1:80": {"10.9.9.9": 1}}


async def test_a_kernel_that_refuses_is_an_error_and_the_node_keeps_trying():
    kernel = FakeKernel()
    async with open_node(kernel=kernel) as node:
        await node.set_vips([])
        kernel.denied = True
        with pytest.raises(NotBalanced, match="is not in the kernel") as caught:
            await node.set_vips([WEB])
        assert caught.value.problems[0].kind == "sync_failed"
        kernel.denied = False
        await until_async(lambda: rows(kernel) == BOTH)
        for nth in range(50):
            kernel.fail(nth, errno.ENOMEM)
        with pytest.raises(NotBalanced, match="not completely"):
            await node.set_vips([WEB.with_backends([ONE, TWO, THREE])])


async def test_a_vip_that_does_not_fit_into_the_store_is_an_error():
    async with open_node(kernel=FakeKernel(), settings={"store": {"limits": {"own_keys_max": 2}}}) as node:
        with pytest.raises(NotBalanced, match="is not published"):
            await node.set_vips([WEB])


async def test_bad_vips_change_nothing():
    kernel = FakeKernel()
    async with open_node(kernel=kernel) as node:
        await node.set_vips([WEB])
        with pytest.raises(SourceError, match="defined twice"):
            await node.set_vips([WEB, WEB.with_backends([THREE])])
        with pytest.raises(TypeError, match="collection of VIP"):
            await node.set_vips(["198.18.0.1:80"])
        await node.wait_balanced()
        assert rows(kernel) == BOTH


async def test_a_large_removal_is_returned_and_can_be_confirmed():
    kernel = FakeKernel()
    async with open_node(kernel=kernel, settings={"ipvs": {"max_loss_percent": 50}}) as node:
        await node.set_vips([WEB])
        held = await node.set_vips([])
        assert (held.services, rows(kernel)) == (["tcp 198.18.0.1:80"], BOTH)
        await node.confirm(held)
        assert not any(rows(kernel).get("198.18.0.1:80", {}).values()), "they drain, or are gone"
        await until_async(lambda: rows(kernel) == {})
        with pytest.raises(NotNow, match="nothing is held back"):
            await node.confirm(held)


async def test_backends_that_were_halted_are_not_held_back():
    kernel = FakeKernel()
    async with open_node(kernel=kernel, settings={"ipvs": {"max_loss_percent": 50}}) as node:
        await node.set_vips([WEB])
        halted = [Backend(backend.address, backend.port, weight=0, is_halted=True) for backend in WEB.backends]
        assert await node.set_vips([WEB.with_backends(halted)]) is None
        assert await node.set_vips([]) is None
        await until_async(lambda: rows(kernel) == {})


async def test_a_named_vip_can_be_scaled_to_no_backends_and_removed():
    kernel, key = FakeKernel(), VIPKey.tcp(VIPName("web", "app"), 80)
    async with open_node(kernel=kernel) as node:
        await node.set_vips([VIP(key, WEB.backends)])
        assert not (await node.status()).advice
        assert await node.set_vips([VIP(key)]) is None
        assert await node.set_vips([]) is None
        await until_async(lambda: rows(kernel) == {})


async def test_a_wait_has_a_deadline():
    async with open_node(kernel=FakeKernel(), sources={"silent": PushSource()}) as node:
        with pytest.raises(NotBalanced, match=r"source silent: it has not been read yet\n.*within 0\.05 s"):
            await node.wait_balanced(timeout_seconds=0.05)


# Sources


async def test_any_source_is_taken(tmp_path):
    kernel, pushed = FakeKernel(), PushSource()
    pushed.push([WEB])
    sources = {
        "path": document(tmp_path / "a.toml", "11.0.0.1:80", "10.0.0.1"),
        "place": f"file:{document(tmp_path / 'b.toml', '11.0.0.2:80', '10.0.0.2')}",
        "object": pushed,
    }
    async with open_node(kernel=kernel, sources=sources) as node:
        await node.wait_balanced()
        assert rows(kernel) == {"11.0.0.1:80": {"10.0.0.1": 1}, "11.0.0.2:80": {"10.0.0.2": 1}, **BOTH}


async def test_a_source_that_cannot_be_read_is_an_error_of_its_own(tmp_path):
    (tmp_path / "bad.toml").write_text('[[vip]]\nlisten = "nonsense"\n')
    async with open_node(kernel=FakeKernel(), sources={"gone": tmp_path / "none.toml", "bad": tmp_path / "bad.toml"}) as node:
        await node.set_vips([WEB])
        with pytest.raises(NotBalanced, match=r"(?s)source gone: .*source bad: "):
            await node.wait_balanced()


async def test_a_source_of_labels_gets_no_more_trust_as_an_object():
    labels = PushSource("docker:unix:/run/docker.sock")
    labels.push([WEB])
    async with open_node(kernel=FakeKernel(), sources={"containers": labels}) as node:
        with pytest.raises(NotBalanced, match="from the source containers, is refused"):
            await node.wait_balanced()


# Operations


async def test_operations_have_reached_the_kernel_when_they_return():
    kernel = FakeKernel()
    async with open_node(name="web1", kernel=kernel) as node:
        await node.set_vips([WEB])
        await node.drain(backend="10.0.0.5:8080", vip="tcp://198.18.0.1:80", reason="new disk")
        await node.set_weight("10.0.0.6:8080", 7)
        assert rows(kernel)["198.18.0.1:80"] == {"10.0.0.5": 0, "10.0.0.6": 7}
        ((vip,), (drain,)) = await node.vips(), await node.drains()
        assert [(backend.state, backend.effective_weight) for backend in vip.backends] == [("held", 0), ("in", 7)]
        assert (drain.backend, drain.reason, vip.counts.in_) == ("10.0.0.5:8080", "new disk", 1)
        await node.undrain(backend="10.0.0.5:8080", vip="tcp://198.18.0.1:80")
        await node.set_weight("10.0.0.6:8080", None)
        assert rows(kernel) == BOTH
        await node.drain(node="web1")
        assert [(member.name, member.drained) for member in await node.members()] == [("web1", True)]


async def test_operations_on_what_is_not_there_are_refused():
    async with open_node(name="web1", kernel=FakeKernel()) as node:
        await node.set_vips([WEB])
        for operation, error, words in [
            (lambda: node.drain(node="web9"), NoSuchThing, "no node"),
            (lambda: node.drain(backend="10.0.0.9:80"), NoSuchThing, "no backend"),
            (lambda: node.drain(backend="10.0.0.5"), NoSuchThing, "has no port"),
            (lambda: node.drain(backend="nonsense:1:x"), NoSuchThing, "nonsense"),
            (lambda: node.drain(backend="10.0.0.5:8080", vip="tcp://198.18.0.9:80"), NoSuchThing, "no VIP"),
            (node.drain, ValueError, "either a node"),
            (lambda: node.drain(node="web1", reason="two\nlines"), ValueError, "control characters"),
            (lambda: node.set_weight("10.0.0.5:8080", -1), ValueError, "0 to 65535"),
            (lambda: node.forget("web1"), NotNow, "not down"),
        ]:
            with pytest.raises(error, match=words):
                await operation()
        assert await node.drains() == []
    with pytest.raises(NotNow, match="closed"):
        await node.set_vips([])


async def test_events_begin_now_and_end_with_the_node():
    kinds = []

    async def read(events):
        kinds.extend([event.kind async for event in events])

    async with trio.open_nursery() as nursery, open_node(kernel=FakeKernel()) as node:
        await node.set_vips([WEB])
        nursery.start_soon(read, node.events())
        await node.drain(backend="10.0.0.5:8080")
        async with node.events(0) as from_the_start:
            assert (await anext(from_the_start)).id == 1
        assert [event async for event in from_the_start] == []
    assert "drained" in kinds
    assert "vip_added" not in kinds


async def test_a_reader_that_falls_behind_learns_what_it_has_missed():
    async with open_node(kernel=FakeKernel()) as node:
        events = node.events()
        for _ in range(2500):
            parts_of(node).runner.events.emit("host", "noise")
        missed, first = await anext(events), await anext(events)
        assert (missed.kind, missed.data["to"] + 1) == ("missed", first.id)


async def test_a_wait_in_another_task_ends_with_the_node():
    async def wait(node):
        with pytest.raises(NotNow, match="closed"):
            await node.wait_balanced(timeout_seconds=1e6)

    async with trio.open_nursery() as nursery, open_node(kernel=FakeKernel(), sources={"silent": PushSource()}) as node:
        nursery.start_soon(wait, node)
        await node.set_vips([])


# Clusters and restarts


async def test_a_vip_has_the_backends_of_all_nodes_until_one_leaves():
    first, second = FakeKernel(), FakeKernel()
    async with member("a", first) as a:
        await a.set_vips([WEB.with_backends([ONE])])
        async with member("b", second, a, leave_at_end=True) as b:
            await b.set_vips([WEB.with_backends([TWO])])
            await until_async(lambda: rows(first) == rows(second) == BOTH)
        await until_async(lambda: rows(first) == {"198.18.0.1:80": {"10.0.0.5": 1}})


async def test_a_restart_writes_nothing_to_any_kernel(tmp_path):
    first, second = FakeKernel(), FakeKernel()
    async with member("a", first) as a:
        await a.set_vips([VIP.tcp("198.18.0.2", 80, [THREE])])
        async with member("b", second, a, state_directory=tmp_path) as b:
            await b.set_vips([WEB])
            await until_async(lambda: len(rows(first)) == len(rows(second)) == 2)
        before = first.operations, second.operations
        async with member("b", second, a, state_directory=tmp_path) as b:
            await b.wait_balanced()  # the program takes its time
            assert await b.set_vips([WEB]) is None
            await a.wait_balanced()
            assert (first.operations, second.operations) == before


async def test_a_node_that_only_follows_drops_what_went_while_it_was_away(tmp_path):
    first, second = FakeKernel(), FakeKernel()
    async with member("a", first) as a:
        await a.set_vips([WEB, VIP.tcp("198.18.0.2", 80, [THREE])])
        async with member("b", second, a, state_directory=tmp_path):
            await until_async(lambda: len(rows(second)) == 2)
        await a.set_vips([WEB])
        async with member("b", second, a, state_directory=tmp_path):
            await until_async(lambda: rows(second) == BOTH)


async def test_programs_and_daemons_serve_each_others_vips_with_default_policies(tmp_path):
    of_daemon, of_program = FakeKernel(real_checks=False), FakeKernel()
    files = document(tmp_path / "web.toml", "11.0.0.1:80", "10.0.0.1")
    config = read_config(
        {
            "node": {"name": "daemon", "bind": "127.0.0.1:0", "state_directory": str(tmp_path / "state")},
            "health": {"check": ""},
            "source": [{"name": "files", "place": f"file:{files}"}],
        }
    )
    labels = PushSource("docker:")
    labels.push([VIP.tcp("11.0.0.3", 80, [THREE])])
    async with open_node(settings=config, kernel=of_daemon) as daemon, member("program", of_program, daemon) as program:
        await program.set_vips([VIP.tcp("11.0.0.2", 80, [TWO])])
        await until_async(lambda: rows(of_daemon).keys() == rows(of_program).keys() == {"11.0.0.1:80", "11.0.0.2:80"})
        async with member("labels", FakeKernel(), daemon, sources={"containers": labels}):
            await until_async(lambda: parts_of(program).runner.parts.builder.judgement.refusals)
            assert (await program.backends()).refused
            assert "11.0.0.3:80" not in rows(of_program)


async def test_the_key_file_is_read_again_on_request(tmp_path):
    old, new, path = Key.generate(), Key.generate(), tmp_path / "key"
    save_key_file(path, [old])
    async with member("a", FakeKernel(), key_file=path) as node:
        save_key_file(path, [new])
        assert await node.reload_keys() == [f"cluster.key_file: holding {new.id.hex()}; the first seals"]
        path.write_text("nonsense")
        with pytest.raises(KeyringError):
            await node.reload_keys()
        assert (await node.members())[0].keys == [new.id.hex()]


async def test_a_revoked_key_is_dropped_although_its_thief_is_a_live_member(tmp_path):
    old, new, path = Key.generate(), Key.generate(), tmp_path / "key"
    save_key_file(path, [old])
    async with (
        member("a", FakeKernel(), key_file=path) as node,
        open_membership(
            name="thief", bind="127.0.0.1:0", contacts=[node.endpoint], keyring=Keyring([old], cluster="minuteman")
        ) as thief,
    ):
        await until_async(lambda: thief.me.id in parts_of(node).runner.membership.reachable)
        membership = parts_of(node).runner.membership
        save_key_file(path, [new])
        assert f"keys remove {path} {old} --force" in (await node.reload_keys())[-1]
        assert membership.me.keys == (new.id, old.id)
        save_key_file(path, with_revoked([KeyEntry(new)], [old.id]))
        await node.reload_keys()
        assert membership.me.keys == (new.id,)


# Arguments


@pytest.mark.parametrize(
    ("arguments", "error", "words"),
    [
        ({"contacts": "10.0.0.1"}, TypeError, "contacts: expected a list"),
        ({"networks": "10.200.0.0/16"}, TypeError, "networks: expected a list"),
        ({"sources": [PushSource()]}, TypeError, "sources by name"),
        ({"sources": {"one": 1}}, TypeError, "expected a Source"),
        ({"contacts": ["10.0.0.1"]}, ConfigurationError, "there is no key"),
        ({"bind": "nonsense"}, ConfigurationError, "open_node: bind: "),
        ({"networks": ["10.200.0.1/16"]}, ConfigurationError, r"10\.200\.0\.1/16"),
        ({"name": "a", "settings": {"node": {"name": "b"}}}, ConfigurationError, "also given in settings"),
        ({"settings": {"helth": {}}}, ConfigurationError, "health"),
        ({"settings": {"ipvs": 1}}, ConfigurationError, "expected a mapping"),
        ({"settings": {"source": {}}}, ConfigurationError, "expected a list"),
        ({"settings": {"ipvs": {"drain_seconds": -1}}}, ConfigurationError, r"ipvs\.drain_seconds"),
        ({"settings": {"api": {}}}, ConfigurationError, "unless you pass api=True"),
        ({"settings": {"log": {}}}, ConfigurationError, "sets up logging itself"),
        ({"settings": {"host": {}}}, ConfigurationError, "nothing is set up"),
        ({"sources": {"program": PushSource()}}, ConfigurationError, "choose another"),
        ({"sources": {"one": "push:"}}, ConfigurationError, "call set_vips"),
        ({"key_file": "/nonexistent", "bind": "127.0.0.1:0"}, KeyringError, "cannot be read"),
        ({"state_directory": "/proc/nonexistent"}, HostNotReady, "state directory"),
    ],
)
async def test_a_bad_argument_is_named(arguments, error, words):
    kernel = FakeKernel()
    with pytest.raises(error, match=words):
        async with open_node(kernel=kernel, **arguments):
            pytest.fail("it has opened")
    assert kernel.operations == 0
