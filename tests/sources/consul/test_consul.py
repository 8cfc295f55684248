"""VIPs of a Consul, spoken to over HTTP: a stand-in with the oddities of the original (there is none to be had for tests)."""

from pathlib import Path

import pytest
import trio

from pyminuteman.errors import ConfigurationError
from pyminuteman.http_client import HttpOptions
from pyminuteman.sources.consul import source as consul_module
from pyminuteman.sources.consul.source import ConsulOptions, ConsulSource
from pyminuteman.sources.host_names import address_cache
from pyminuteman.sources.host_names.this_host import introduce
from pyminuteman.sources.options import parse_source
from tests.sources.consul_sources import PATIENCE, TAG, consul, following, settled, shown, source_of
from tests.sources.support import Resolver, SteadyClock, steady_clock
from tests.support.servers import consul_double
from tests.support.servers.consul_double import ConsulDouble
from tests.support.waiting import until_async

__all__ = ["consul", "steady_clock"]


async def after_the_first_audit(consul: ConsulDouble, requests: int = 2) -> int:
    """The number of requests so far. The audit sends its own beside the first queries, and on a busy host after them."""
    await until_async(lambda: sum("node-meta" in query for _, query in consul.requests) == requests)
    return len(consul.requests)


@pytest.mark.trio
async def test_services_that_claim_vips_are_found_and_followed(consul: ConsulDouble) -> None:
    first = consul.register("web", "10.0.0.1", tags=(TAG,), weights=(10, 1))
    consul.register("db", "10.0.0.9")
    source = source_of(consul)
    async with source.states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*10"]}
        consul.register("web", "10.0.0.2", tags=(TAG,))
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*10", "10.0.0.2*1"]}
        consul.set_status("web", first, "critical")
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.2*1"]}
        consul.deregister("web", "web-10.0.0.2-8080")
        assert await following(states) == {"tcp://11.0.0.1:80": []}, "registered, and none passes"
        consul.deregister("web", first)
        assert await following(states) == {}
        assert source.status.counters["services"] == 0
        consul.register("dns", "10.0.0.3", 53, tags=("minuteman.vip=udp://dns:53",))
        assert await following(states) == {"udp://dns@consul:53": ["10.0.0.3*1"]}
        assert not [path for path, _ in consul.requests if path.endswith("/db")]
    assert source.status.reason == ""


@pytest.mark.trio
async def test_keep_critical_keeps_failing_instances(consul: ConsulDouble) -> None:
    first = consul.register("web", "10.0.0.1", tags=(TAG,), weights=(10, 3))
    async with source_of(consul, keep_critical=True).states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*10"]}
        consul.set_status("web", first, "warning")
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*3"]}
        consul.set_status("web", first, "critical")
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*0"]}
    assert all("passing" not in query for _, query in consul.requests)


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.trio
async def test_keep_warning_keeps_warning_instances_but_not_critical_ones(consul: ConsulDouble, streams: bool) -> None:
    consul.streams = streams
    first = consul.register("web", "10.0.0.1", tags=(TAG,), weights=(10, 3))
    consul.register("web", "10.0.0.2", tags=(TAG,), status="critical")
    async with source_of(consul, keep_warning=True).states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*10"]}
        consul.set_status("web", first, "warning")
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*3"]}
        consul.set_status("web", first, "critical")
        assert await following(states) == {"tcp://11.0.0.1:80": []}
        consul.set_status("web", first, "warning")
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*3"]}
    async with source_of(consul).states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": []}, "unless that is wanted"


@pytest.mark.trio
async def test_mapped_services_need_neither_tags_nor_the_catalog(consul: ConsulDouble) -> None:
    consul.register("a/b ü", "10.0.0.1", tags=("minuteman.vip=tcp://11.0.0.66:80",))
    services = {"a/b ü": "tcp://11.0.0.1:80", "none": {"listen": "tcp://11.0.0.2:80", "scheduler": "rr"}}
    async with source_of(consul, services=services, tags=False, datacenter="east").states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"], "tcp://11.0.0.2:80": []}
    assert {path for path, query in consul.requests if "node-meta" not in query} == {
        "/v1/health/service/a/b ü",
        "/v1/health/service/none",
    }
    assert all(query["dc"] == "east" for _, query in consul.requests)


@pytest.mark.trio
async def test_queries_block_and_quiet_costs_nothing(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    async with settled(consul, source_of(consul), 2):
        asked = await after_the_first_audit(consul)
        with trio.move_on_after(0.3):
            await until_async(lambda: len(consul.requests) > asked)
        assert len(consul.requests) == asked
        assert all(query["wait"] == "300s" for _, query in consul.requests if "index" in query)


@pytest.mark.trio
async def test_unchanged_responses_yield_no_state(consul: ConsulDouble) -> None:
    """Others change under higher indexes, and waits run out under the same."""
    consul.register("web", "10.0.0.1", tags=(TAG,))
    source = source_of(consul, wait_seconds=1.0)
    async with settled(consul, source, 2) as states:
        for _ in range(3):
            seen = source.status.counters["unchanged"]
            consul.stir()
            await until_async(lambda seen=seen: source.status.counters["unchanged"] >= seen + 2)
        asked = len(consul.requests)
        await until_async(lambda: len(consul.requests) >= asked + 4)
        assert source.status.counters["states"] == 1
        assert source.status.counters["index_resets"] == 0
        consul.register("web", "10.0.0.2", tags=(TAG,))
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.2*1"]}


@pytest.mark.trio
async def test_an_index_that_goes_back_is_begun_anew(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    source = source_of(consul)
    async with settled(consul, source, 2) as states:
        consul.restore(3)
        await until_async(lambda: source.status.counters["index_resets"] == 2)
        await until_async(lambda: consul.waiting == 2)
        consul.register("web", "10.0.0.2", tags=(TAG,))
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.2*1"]}


@pytest.mark.trio
async def test_an_index_of_0_blocks_too(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.restore(0)
    source = source_of(consul)
    async with settled(consul, source, 2) as states:
        assert {query["index"] for _, query in consul.requests if "index" in query} == {"1"}
        assert source.status.counters["index_resets"] == 0
        consul.restore(5)
        consul.register("web", "10.0.0.2", tags=(TAG,))
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.2*1"]}


@pytest.mark.trio
async def test_one_change_arrives_at_once_and_churn_is_rate_limited(steady_clock: SteadyClock, consul: ConsulDouble) -> None:
    del steady_clock
    consul.register("web", "10.0.0.1")
    source = source_of(consul, services={"web": "tcp://11.0.0.1:80"}, tags=False, pause_seconds=60)
    async with source.states() as states:
        await following(states)
        await until_async(lambda: consul.waiting == 1, "a query without a pause, which lasts 45 s or more", seconds=40)
        asked = await after_the_first_audit(consul)
        for _ in range(50):
            consul.stir()
            await trio.sleep(0.01)
        assert len(consul.requests) <= asked + 1, "two at once, and then a pause"


@pytest.mark.parametrize("filters", [True, False])
@pytest.mark.trio
async def test_sidecars_do_not_claim_what_their_service_does(consul: ConsulDouble, filters: bool) -> None:
    """Their tags default to their service's; this one comes before it in the order of names."""
    consul.filters = filters
    consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.register("a-proxy", "10.0.0.1", 21000, tags=(TAG,), kind="connect-proxy")
    consul.register("gateway", "10.0.0.2", tags=("minuteman.vip=tcp://11.0.0.2:80",), kind="ingress-gateway")
    source = source_of(consul)
    async with source.states() as states:
        with trio.fail_after(PATIENCE):
            state = await anext(states)
        assert shown(state) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"], "tcp://11.0.0.2:80": ["10.0.0.2*1"]}
        assert state.problems == ()
        await until_async(lambda: consul.waiting == 3)
        assert source.status.counters["services"] == 2
    async with source_of(consul, services={"a-proxy": "tcp://11.0.0.3:80"}, tags=False).states() as states:
        assert await following(states) == {"tcp://11.0.0.3:80": ["10.0.0.1*1"]}, "whoever names it wants it"


@pytest.mark.trio
async def test_a_sidecar_that_fails_claims_nothing_either(consul: ConsulDouble) -> None:
    consul.filters = False
    consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.register("web", "10.0.0.2", 0, tags=(TAG,), status="critical")
    consul.register("a-proxy", "10.0.0.1", 21000, tags=(TAG,), kind="connect-proxy", status="critical")
    async with source_of(consul).states() as states:
        with trio.fail_after(PATIENCE):
            state = await anext(states)
        assert shown(state) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"]}
        assert state.problems == ()
        await until_async(lambda: consul.waiting == 2)
        assert all("passing" in query for path, query in consul.requests if path.endswith("/web") and "index" in query)


@pytest.mark.trio
async def test_without_an_index_consul_is_polled_slowly(steady_clock: SteadyClock, consul: ConsulDouble) -> None:
    del steady_clock
    consul.sends_index = False
    consul.register("web", "10.0.0.1", tags=(TAG,))
    source = source_of(consul)
    async with source.states() as states:
        await following(states)
        begun = await after_the_first_audit(consul, requests=1)  # an answer without an index ends it
        with trio.move_on_after(0.7):
            await until_async(lambda: len(consul.requests) > begun + 2)
        assert len(consul.requests) <= begun + 2
        consul.register("web", "10.0.0.2", tags=(TAG,))
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.2*1"]}


@pytest.mark.parametrize(
    "refusal", [(500, "No cluster leader"), (503, ""), (429, "Your IP is issuing too many concurrent connections")]
)
@pytest.mark.trio
async def test_consul_errors_keep_the_last_state_and_are_reported(consul: ConsulDouble, refusal: tuple[int, str]) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    source = source_of(consul)
    async with settled(consul, source, 2) as states:
        consul.refusal, consul.broken = refusal, 10**6
        consul.stir()
        await until_async(lambda: source.status.failures >= 2)
        assert f"answered {refusal[0]}" in source.status.reason
        assert refusal[1] in source.status.reason
        await until_async(lambda: source.status.counters["failures"] >= 8)
        consul.broken = 0
        await until_async(lambda: source.status.failures == 0)
        assert source.status.counters["states"] == 1
        consul.register("web", "10.0.0.2", tags=(TAG,))
        assert len((await following(states))["tcp://11.0.0.1:80"]) == 2


@pytest.mark.trio
async def test_there_is_no_state_before_all_could_be_read(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.register("api", "10.0.0.2", tags=("minuteman.vip=tcp://11.0.0.2:80",))
    consul.broken = 5
    source = source_of(consul)
    async with source.states() as states:
        assert set(await following(states)) == {"tcp://11.0.0.1:80", "tcp://11.0.0.2:80"}
    assert source.status.counters["failures"] == 4, "the fifth refusal was that of the audit's first request"


@pytest.mark.trio
async def test_an_answer_that_breaks_off_is_no_answer(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.cut = 3
    source = source_of(consul)
    async with source.states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"]}
    assert source.status.counters["failures"] == 2, "the third answer was that to the audit's first request"


@pytest.mark.trio
async def test_a_slow_body_is_read_and_one_that_is_too_slow_given_up(steady_clock: SteadyClock, consul: ConsulDouble) -> None:
    del steady_clock
    consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.chunk_seconds = 0.01
    async with source_of(consul).states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"]}
    consul.chunk_seconds = 0.15
    source = source_of(consul, HttpOptions(timeout_seconds=0.2))
    async with source.states():
        await until_async(lambda: source.status.failures >= 1)
        assert "no complete answer in time" in source.status.reason


@pytest.mark.trio
async def test_malformed_consul_responses_are_reported(consul: ConsulDouble, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consul, "_catalog", lambda: ["surprise"])
    source = source_of(consul)
    async with source.states():
        await until_async(lambda: source.status.failures >= 2)
        assert source.status.reason == "catalog: the catalog is not a JSON object; is this a Consul server?"
        monkeypatch.setattr(consul, "_catalog", lambda: None)
        monkeypatch.setattr(consul_double.json, "dumps", lambda _data: "{")
        await until_async(lambda: "not JSON:" in source.status.reason)


@pytest.mark.trio
async def test_a_token_is_shown_and_renewed(consul: ConsulDouble, tmp_path: Path) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.token = "right"  # noqa: S105
    token = tmp_path / "token"
    token.write_text("wrong\n")
    source = source_of(consul, HttpOptions(token_file=token, timeout_seconds=PATIENCE))
    async with source.states() as states:
        await until_async(lambda: source.status.failures >= 2)
        assert "answered 403: ACL not found" in source.status.reason
        assert "wrong" not in source.status.reason
        token.write_text("right\n")
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"]}


@pytest.mark.trio
async def test_a_service_that_comes_later_and_cannot_be_read_holds_up_no_others(
    consul: ConsulDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    source = source_of(consul)
    plain = consul._health
    monkeypatch.setattr(consul, "_health", lambda name, *, passing: {} if name == "api" else plain(name, passing=passing))
    async with settled(consul, source, 2) as states:
        consul.register("api", "10.0.0.2", tags=("minuteman.vip=tcp://11.0.0.2:80",))
        await until_async(lambda: "service api" in source.status.reason)
        consul.register("web", "10.0.0.3", tags=(TAG,))
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.3*1"]}
        assert source.status.failures > 0
        monkeypatch.undo()
        assert set(await following(states)) == {"tcp://11.0.0.1:80", "tcp://11.0.0.2:80"}
        await until_async(lambda: source.status.failures == 0)


@pytest.mark.trio
async def test_any_server_may_answer_so_that_no_leader_is_needed(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.has_leader = False
    async with source_of(consul).states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"]}
    assert all(query["stale"] == "" for _, query in consul.requests)
    for consistency in ("default", "consistent"):
        consul.requests.clear()
        source = source_of(consul, consistency=consistency)
        async with source.states() as states:
            await until_async(lambda source=source: "No cluster leader" in source.status.reason)
            consul.has_leader = True
            assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"]}
        assert all(
            "stale" not in query and ("consistent" in query) == (consistency == "consistent") for _, query in consul.requests
        )
        consul.has_leader = False


@pytest.mark.trio
async def test_a_server_that_is_behind_is_not_believed_and_the_leader_asked(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    old = consul.snapshot()
    source = source_of(consul)
    async with settled(consul, source, 2) as states:
        consul.register("web", "10.0.0.2", tags=(TAG,))
        assert len((await following(states))["tcp://11.0.0.1:80"]) == 2
        await until_async(lambda: consul.waiting == 2)
        consul.behind, consul.has_leader, consul.broken = old, False, 2
        consul.restore(100)  # has open queries answer, which one that is behind does not do by itself
        await until_async(lambda: "No cluster leader" in source.status.reason)
        consul.has_leader = True
        await until_async(lambda: source.status.reason == "")
        assert source.status.counters["states"] == 2
        consul.register("web", "10.0.0.3", tags=(TAG,))
        consul.behind = None
        consul.stir()
        assert len((await following(states))["tcp://11.0.0.1:80"]) == 3


@pytest.mark.trio
async def test_services_over_the_limit_are_reported(consul: ConsulDouble, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consul_module, "SERVICES_MAX", 2)
    for number, name in enumerate("abc", start=1):
        consul.register(name, "10.0.0.1", tags=(f"minuteman.vip=tcp://11.0.0.{number}:80",))
    async with source_of(consul, services={"z": "tcp://11.0.0.9:80"}).states() as states:
        with trio.fail_after(PATIENCE):
            state = await anext(states)
        assert set(shown(state)) == {"tcp://11.0.0.1:80", "tcp://11.0.0.9:80"}
        assert [problem.where for problem in state.problems] == ["service b", "service c"]


@pytest.mark.trio
async def test_more_than_a_hundred_queries_are_open_at_once(consul: ConsulDouble) -> None:
    for number in range(110):
        consul.register(f"s{number}", "10.0.0.1", tags=(f"minuteman.vip=tcp://11.0.0.{number}:80",))
    async with settled(consul, source_of(consul), 111) as states:
        consul.register("s109", "10.0.0.2", tags=("minuteman.vip=tcp://11.0.0.109:80",))
        assert len((await following(states))["tcp://11.0.0.109:80"]) == 2


@pytest.mark.trio
async def test_a_large_answer_is_read_as_a_small_one(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG, *(f"{number:0100}" for number in range(1000))))
    async with source_of(consul).states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"]}


@pytest.mark.trio
async def test_problems_of_instances_are_in_the_state(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.256", tags=(TAG,))
    async with source_of(consul).states() as states:
        with trio.fail_after(PATIENCE):
            state = await anext(states)
    assert shown(state) == {"tcp://11.0.0.1:80": []}
    assert "is neither an IP address nor a host name" in state.problems[0].reason


@pytest.mark.trio
async def test_this_hosts_name_gives_the_nodes_address(consul: ConsulDouble, monkeypatch: pytest.MonkeyPatch) -> None:
    Resolver(monkeypatch, {"web1.example": ["127.0.1.1"]})
    consul.register("web", "web1.example", tags=(TAG,))
    source = source_of(consul)
    introduce(source, lambda: ["10.0.0.7"], "web1")
    async with source.states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.7*1"]}


@pytest.mark.trio
async def test_host_names_are_looked_up_and_keep_their_address_while_they_cannot_be(
    consul: ConsulDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = {"db.example": ["10.0.0.1", "10.0.0.2"]}
    Resolver(monkeypatch, known)
    monkeypatch.setattr(address_cache, "REFRESH_SECONDS", 0.05)
    monkeypatch.setattr(address_cache, "RETRY_SECONDS", 0.05)
    consul.register("web", "db.example", tags=(TAG,))
    async with source_of(consul).states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1"]}
        known["db.example"].reverse()
        await trio.sleep(0.2)
        known["db.example"] = ["10.0.0.3"]
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.3*1"]}, "it stays with the address that it had"
        known.clear()
        consul.register("web", "new.example", tags=(TAG,))
        with trio.fail_after(PATIENCE):
            state = await anext(states)
        assert shown(state) == {"tcp://11.0.0.1:80": ["10.0.0.3*1"]}
        assert "'new.example' cannot be looked up now" in state.problems[0].reason
        known["new.example"] = ["fd00::4", "10.0.0.4"]
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.3*1", "10.0.0.4*1"]}
    known.clear()
    async with source_of(consul).states() as states:
        with trio.fail_after(PATIENCE):
            state = await anext(states)
        assert ([*map(str, state.vips)], [*map(str, state.unknown)]) == ([], ["tcp://11.0.0.1:80"]), (
            "unknown is not without backends"
        )


def test_options_are_checked() -> None:
    for wrong in (
        {"wait_seconds": 0},
        {"wait_seconds": 601},
        {"pause_seconds": -1},
        {"settle_seconds": 61},
        {"tags": False},
        {"consistency": ""},
    ):
        with pytest.raises(ConfigurationError):
            ConsulOptions(**wrong)


def test_consul_spec_is_parsed() -> None:
    words = "services=web=tcp://11.0.0.1:80,dns=udp://dns:53&tags=no&critical=keep&agents=yes&datacenter=east&wait=30&consistency=default"
    warned = parse_source("consul:http://127.0.0.1:8500?warning=keep")
    assert isinstance(warned, ConsulSource)
    assert warned.options == ConsulOptions(keep_warning=True)
    source = parse_source(f"consul:http://127.0.0.1:8500?{words}")
    assert isinstance(source, ConsulSource)
    assert source.options == ConsulOptions(
        services={"web": "tcp://11.0.0.1:80", "dns": "udp://dns:53"},
        tags=False,
        keep_critical=True,
        with_agents=True,
        datacenter="east",
        wait_seconds=30.0,
        consistency="default",
    )
    for wrong in (
        "services=web",
        "services=web=",
        "services=a=x,a=y",
        "wait=0",
        "critical=drop",
        "warning=drop",
        "consistency=strong",
        "service=web=tcp://11.0.0.1:80",
    ):
        with pytest.raises(ConfigurationError):
            parse_source(f"consul:http://127.0.0.1:8500?{wrong}")


def test_consul_source_name_has_no_secrets() -> None:
    assert ConsulSource("http://user:secret@127.0.0.1:8500").name == "consul:http://127.0.0.1:8500"
