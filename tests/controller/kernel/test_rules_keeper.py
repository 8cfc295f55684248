"""The keeper of the packet filter's rules, on real nftables and iptables-legacy in a namespace of its own."""

import subprocess
from collections.abc import Iterator
from contextlib import closing

import pytest
import trio
import trio.testing

from pyminuteman.controller.kernel.rules_keeper import RuleSet, RulesKeeper
from pyminuteman.host.filter.watch import RulesetWatch
from tests.support.host_namespaces import Inside, greeting, own_namespace
from tests.support.tools import tool

pytestmark = pytest.mark.any_kernel


@pytest.fixture
def there() -> Iterator[Inside]:
    with own_namespace(), Inside() as inside:
        yield inside


def command(there: Inside, line: str) -> None:
    name, *words = line.split()
    done = there.run(lambda: subprocess.run([tool(name), *words], capture_output=True, text=True, check=False))
    if done.returncode:
        pytest.skip(f"{name} does not work on this kernel: {done.stderr}")


@pytest.mark.parametrize(
    ("name", "address"), [("iptables-legacy", "127.0.0.1"), ("ip6tables-legacy", "::1"), ("iptables-nft", "127.0.0.1")]
)
def test_the_fingerprint_follows_rules_and_not_traffic(there: Inside, name: str, address: str) -> None:
    command(there, f"{name} -w -A OUTPUT -p tcp --dport 80")
    with closing(RulesetWatch(there.path)) as watch:
        before = watch.fingerprint()
        there.run(lambda: greeting(address, 80))
        assert watch.fingerprint() == before
        command(there, f"{name} -w -R OUTPUT 1 -p tcp --dport 81")
        assert watch.fingerprint() != before


def test_nothing_is_done_at_rest_and_a_fight_slows_down(there: Inside) -> None:
    command(there, "iptables-legacy -w -A OUTPUT -p tcp --dport 80")
    looks, told, is_fighting = list[None](), list[str](), False

    def restore() -> bool:
        looks.append(None)
        if is_fighting:
            command(there, "iptables-legacy -w -A OUTPUT -p tcp --dport 80")
        return is_fighting

    async def main() -> None:
        nonlocal is_fighting
        async with trio.open_nursery() as nursery:
            nursery.start_soon(RulesKeeper([RuleSet("the VIPs", "firewall", restore)], tell=told.append, netns=there.path).run)
            await pass_time(30)
            assert (len(looks), told) == (1, [])
            is_fighting = True
            command(there, "iptables-legacy -w -F")
            await pass_time(60)
            assert 15 < len(looks) < 25
            assert (len(told), "keeps removing" in told[-1]) == (11, True)
            nursery.cancel_scope.cancel()

    async def pass_time(seconds: int) -> None:
        for _ in range(seconds * 10):
            await trio.testing.wait_all_tasks_blocked()
            while trio.testing.active_thread_count():
                await trio.testing.wait_all_threads_completed()
                await trio.testing.wait_all_tasks_blocked()
            clock.jump(0.1)

    clock = trio.testing.MockClock()
    trio.run(main, clock=clock)
