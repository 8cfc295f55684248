"""A node's reconciler keeps all its rule sets, beside chains like Docker's."""

import subprocess
import time
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from pyminuteman.config.settings import Configuration
from pyminuteman.controller.backends.watchers.prober import Prober
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter import containers
from pyminuteman.host.filter.containers import STEP, ReplyRules
from pyminuteman.host.filter.firewall import NftEngine
from pyminuteman.host.filter.sets import Parts
from pyminuteman.host.filter.tool import Nft
from pyminuteman.host.journal import Journal
from pyminuteman.host.options import HostConfig
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import Destination, IPVSTable, Scope, Service
from pyminuteman.node.parts import kernel_parts
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, BackendKey
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.controller.kernel_rig import API, WEB, vip
from tests.support.host_namespaces import Greeter, Inside, greeting
from tests.support.kernel import ip
from tests.support.tools import tool
from tests.support.waiting import until_async

pytestmark = [pytest.mark.kernel, pytest.mark.iptables, pytest.mark.usefixtures("packet_filter")]

RULE_SETS = ("the VIPs", "the second chance", "the chain DOCKER-USER")


class Host:
    """The packet filter as other programs use it, and the events of a reconciler."""

    def __init__(self, directory: Path) -> None:
        self.has_nftables = not NftEngine().probe(Parts())
        self.events: list[str] = []
        config = Configuration()
        self.config = replace(
            config,
            node=replace(config.node, state_directory=directory),
            ipvs=replace(config.ipvs, scope=Scope.networks("11.0.0.0/8", "fd01::/16"), audit_seconds=3600),
        )

    def iptables(self, verb: str, text: str = "", *words: str, version: int = 4) -> str:
        name = f"{'iptables' if version == 4 else 'ip6tables'}-{verb}"
        return subprocess.run([tool(name), *words], input=text, capture_output=True, text=True, check=True).stdout

    def start_docker(self, *more: str, version: int = 4) -> None:
        lines = ["*filter", ":FORWARD DROP", ":DOCKER-USER -", *more, "-A FORWARD -j DOCKER-USER", "-A DOCKER-USER -j RETURN"]
        self.iptables("restore", "\n".join([*lines, "COMMIT\n"]), "--noflush", "-w", version=version)

    def flush(self) -> None:
        """Remove all rules and chains, Docker's too."""
        if self.has_nftables:
            subprocess.run([tool("nft"), "flush", "ruleset"], check=True)
        else:
            self.iptables("restore", "*nat\nCOMMIT\n*mangle\nCOMMIT\n*filter\nCOMMIT\n", "-w")

    def accepted(self, version: int = 4) -> list[str]:
        """The addresses whose replies DOCKER-USER accepts before it returns."""
        rules = [line for line in self.iptables("save", version=version).splitlines() if line.startswith("-A DOCKER-USER")]
        assert not rules or rules[-1].endswith("RETURN")
        return sorted(rule.partition("--ctorigdst ")[2].split()[0].partition("/")[0] for rule in rules[:-1])

    def rules(self) -> set[str]:
        text = Nft().run("-s", "list", "ruleset").output if self.has_nftables else self.iptables("save")
        return {line for line in text.splitlines() if not line.startswith(("#", ":"))}

    @asynccontextmanager
    async def serving(self, *vips: VIP) -> AsyncIterator[Reconciler]:
        table = DesiredTable(own_addresses=["10.0.0.1"])
        table.replace(map(Claim, vips))
        with HostSetup(kernel_parts.host_settings(self.config), journal=Journal(self.config.node.state_directory)) as setup:
            setup.set_up()
            reconciler = kernel_parts.reconciler(
                self.config,
                emit=lambda _kind, text, _data: self.events.append(text),
                host=setup,
                prober=Prober(table),
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(reconciler.run)
                reconciler.want(table.refresh(lambda _: Reach.UP))
                await reconciler.wait_in_effect()
                yield reconciler
                nursery.cancel_scope.cancel()

    async def seconds_to_restore(self, names: tuple[str, ...], damage: Callable[[], object]) -> float:
        """The time from the end of ``damage`` until events have named all these rule sets."""
        await at_rest()
        self.events.clear()
        damage()
        began = time.perf_counter()
        await until_async(lambda: all(name in self.restored() for name in names), lambda: str(self.events))
        return time.perf_counter() - began

    def restored(self) -> str:
        return " ".join(text for text in self.events if "restored those of" in text)


async def at_rest() -> None:
    """Wait until no program has run for longer than the keeper takes to notice a change."""
    limiter, last = trio.to_thread.current_default_thread_limiter(), trio.current_time()
    with trio.fail_after(120):
        while trio.current_time() - last < 1:
            await trio.sleep(0.01)
            if limiter.borrowed_tokens:
                last = trio.current_time()


def with_a_local_container() -> VIP:
    plain = vip(WEB, 1, 2)
    return replace(plain, backends=(replace(plain.backends[0], local=BackendKey("172.17.0.2", 80)), plain.backends[1]))


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


@pytest.mark.trio
async def test_every_rule_set_is_back_after_a_flush_with_an_event(host: Host, packet_filter: str) -> None:
    async with host.serving(with_a_local_container(), vip(API, 2, 3)) as reconciler:
        await at_rest()
        assert not any("DOCKER" in line for line in host.rules())
        host.start_docker()  # only after us
        await until_async(lambda: host.accepted() == [WEB.address])
        await at_rest()
        assert not host.restored()
        rules = host.rules()

        ours = await host.seconds_to_restore(RULE_SETS[:2], host.flush)
        assert not any("DOCKER" in line for line in host.rules())
        dockers = await host.seconds_to_restore(RULE_SETS[2:], host.start_docker)
        together = await host.seconds_to_restore(RULE_SETS, lambda: (host.flush(), host.start_docker()))
        assert host.rules() == rules
        problems = [] if packet_filter == "nft" else ["nftables", "shared backends"]  # the status names what iptables lacks
        assert [step.step for step in reconciler.host_status()] == problems
    print(f"restored after {ours:.2f} s; after Docker's restart {dockers:.2f} s; all at once {together:.2f} s")  # noqa: T201
    # The audit is an hour away, so the watch has done this. A busy or emulated machine needs more than the promised 2 s.
    assert max(ours, dockers, together) < 30


def test_an_address_keeps_its_rule_for_as_long_as_it_is_served_even_across_a_restart(host: Host) -> None:
    host.start_docker()
    both = frozenset({WEB, API})
    rules = ReplyRules()
    for vips in ({WEB.address, API.address}, set()):  # in the end their connections are only draining
        rules.want(frozenset(vips), both)
        assert (rules.restore(), host.accepted()) == (False, [WEB.address, API.address])
    restarted = ReplyRules()
    restarted.want(frozenset(), frozenset({API}))
    assert (restarted.restore(), host.accepted()) == (False, [API.address])
    host.iptables("restore", "*filter\n:DOCKER-FORWARD -\nCOMMIT\n", "--noflush")  # Docker 28 needs no rule
    assert (restarted.restore(), host.accepted()) == (False, [])


@pytest.mark.trio
async def test_floating_addresses_have_a_rule_with_any_docker_until_they_are_gone(host: Host) -> None:
    without = HostConfig(masquerade="none", guard=False, portmap_bypass=False)
    host.config = replace(host.config, host=replace(without, floating=("192.0.2.10", "2001:db8::10")))
    for version in (4, 6):
        host.start_docker(":DOCKER-FORWARD -", version=version)
    async with host.serving():
        await until_async(lambda: (host.accepted(4), host.accepted(6)) == (["192.0.2.10"], ["2001:db8::10"]))
        await host.seconds_to_restore(RULE_SETS[2:], lambda: host.start_docker(version=6))  # which empties the chain
    assert (host.accepted(4), host.accepted(6)) == (["192.0.2.10"], ["2001:db8::10"])
    host.config = replace(host.config, host=without)
    async with host.serving():
        await until_async(lambda: not host.accepted(4) and not host.accepted(6))


@pytest.mark.parametrize(("version", "address", "backend"), [(4, "11.0.0.1", "10.5.0.2"), (6, "fd01::1", "fd05::2")])
def test_a_client_outside_is_answered_in_spite_of_dockers_policy_until_the_undo(
    host: Host, version: int, address: str, backend: str
) -> None:
    service = Service.tcp(address, 80)
    with ExitStack() as stack:
        server, client = stack.enter_context(Inside()), stack.enter_context(Inside())
        for place, name, net in ((server, "b", 5), (client, "c", 6)):
            ip(f"link add {name}0 type veth peer name {name}1 netns {place.path.split('/')[4]}", f"link set {name}0 up")
            ip(f"addr add 10.{net}.0.1/24 dev {name}0", f"addr add fd0{net}::1/64 dev {name}0 nodad")
            place.run(partial(ip, f"link set {name}1 up", f"addr add 10.{net}.0.2/24 dev {name}1"))
            place.run(partial(ip, f"addr add fd0{net}::2/64 dev {name}1 nodad"))
        client.run(partial(ip, "route add default via 10.6.0.1", "route add default via fd06::1"))
        stack.enter_context(server.run(partial(Greeter, backend, 8080, b"hello")))
        setup = stack.enter_context(HostSetup(HostSettings(ipv6=True, forward=True)))
        setup.set_up()
        stack.enter_context(IPVSTable(scope=Scope.everything())).converge({service: [Destination(backend, 8080)]})
        setup.after_ipvs([address], [service.key])
        assert client.run(partial(greeting, address, 80)) == "hello"
        host.start_docker(":DOCKER-FORWARD -", version=version)
        assert client.run(partial(greeting, address, 80, 0.5)) == "timeout"
        rules = ReplyRules([address])
        rules.want(frozenset(), frozenset())
        rules.restore()
        assert client.run(partial(greeting, address, 80)) == "hello"
        assert STEP in setup.undo()
        assert host.accepted(version) == []


def test_a_refusal_says_what_is_lost_and_the_other_ip_version_is_written(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    for version in (4, 6):
        host.start_docker(version=version)
    rule = containers._rule
    monkeypatch.setattr(containers, "_rule", lambda address: rule(address) if ":" in address else "-j ABSENT")
    rules = ReplyRules(["192.0.2.10", "2001:db8::10"])
    rules.want(frozenset(), frozenset())
    with pytest.raises(HostSetupError, match=r"replies to clients outside this host: iptables\S* refused our rules"):
        rules.restore()
    assert host.accepted(6) == ["2001:db8::10"]


@pytest.mark.parametrize("call", [HostSetup.before_ipvs, HostSetup.audit])
def test_rules_that_an_edit_or_an_audit_has_put_back_are_reported_once(host: Host, call) -> None:
    with HostSetup(HostSettings()) as setup:
        setup.set_up()
        call(setup, [WEB.address], [WEB])
        assert not setup.restore_rules()
        host.flush()
        call(setup, [WEB.address, API.address], [WEB, API])
        assert [setup.restore_rules(), setup.restore_rules()] == [True, False]
