"""Servers of which one leads, names of hosts, and silence: the parts that both sources share."""

from typing import Any

import pytest
import trio
from trio.testing import MockClock

from pyminuteman.http_client import HttpError, HttpOptions
from pyminuteman.sources.base import LatestState, SourceError, SourceState, parse_json
from pyminuteman.sources.host_names.address_cache import HostAddresses
from pyminuteman.sources.mesos.outage import OutageStatus, withdraw_when_silent
from pyminuteman.sources.mesos.servers import Servers
from pyminuteman.vips.model import VIP, VIPKey
from tests.sources.support import Resolver
from tests.support.servers.http_double import Fault
from tests.support.servers.mesos_double import MesosDouble, open_mesos_double
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.trio

STATE = SourceState((VIP(VIPKey.tcp("11.0.0.1", 80)),))


async def get(servers: Servers) -> Any:
    with trio.fail_after(2 * PATIENCE_SECONDS):
        return await servers.json("GET", "/state", deadline_seconds=PATIENCE_SECONDS)


@pytest.mark.parametrize(
    ("location", "reason"),
    [
        ("/state", "each of the 2 servers says that another one is the leader"),  # a path: here
        ("//127.0.0.1:1/state", "says that 127.0.0.1:1 is the leader, but that is not one of the configured servers"),
        ("https://127.0.0.1/state", "says that 127.0.0.1:443 is the leader"),
        ("http://[::1]:5050/state", r"says that \[::1\]:5050 is the leader"),
        ("//127.0.0.1:99999/state", "redirects to '//127.0.0.1:99999/state', which is not a URL"),
        ("http://[::1/state", "which is not a URL"),
    ],
)
async def test_a_redirect_leads_to_servers_that_were_named_and_to_no_other(location: str, reason: str) -> None:
    one, other = MesosDouble(), MesosDouble()
    one.faults.extend([Fault(status=302, headers={"location": location})] * 2)
    async with open_mesos_double(one), open_mesos_double(other), Servers((one.url, other.url), HttpOptions()) as servers:
        with pytest.raises(SourceError, match=reason):
            await get(servers)
        assert str(servers) == other.url  # whom it asks the next time
        assert other.requests == []


async def test_the_server_that_answered_is_asked_again_and_the_next_one_after_a_failure() -> None:
    one, other = MesosDouble(), MesosDouble()
    one.state, other.state = 1, 2
    async with open_mesos_double(one), open_mesos_double(other), Servers((one.url, other.url), HttpOptions()) as servers:
        assert [await get(servers), await get(servers)] == [1, 1]
        for fault in (Fault(status=500), Fault(cut_after=0)):
            one.faults.append(fault)
            with pytest.raises(HttpError):
                await get(servers)
            assert await get(servers) == 2
            servers.try_next()
            assert await get(servers) == 1


async def test_a_token_goes_to_no_server_that_was_not_named(tmp_path: Any) -> None:
    token = tmp_path / "token"
    token.write_text("secret")
    one, stranger = MesosDouble(), MesosDouble()
    async with open_mesos_double(one), open_mesos_double(stranger):
        one.leader = stranger.url
        async with Servers((one.url,), HttpOptions(token_file=token)) as servers:
            with pytest.raises(SourceError) as caught:
                await get(servers)
        assert "secret" not in str(caught.value)
        assert stranger.requests == []
        assert one.requests[0].headers["authorization"] == "Bearer secret"


@pytest.mark.parametrize("filler", [0, 1 << 20])
async def test_json_small_or_large_is_read_or_refused(filler: int) -> None:
    body = b" " * filler + b'{"a": [1]}'
    assert await parse_json(body, "here") == {"a": [1]}
    with pytest.raises(SourceError, match="here: the answer is not JSON"):
        await parse_json(body[:-1], "here")


# -- names of hosts ----------------------------------------------------------------------------------------------------


async def test_of_several_addresses_the_same_one_counts_in_whatever_order(autojump_clock: MockClock, monkeypatch) -> None:
    resolver = Resolver(monkeypatch, {"a": ["fd00::1", "10.0.0.2", "10.0.0.10"], "b": ["fe80::1%eth0", "fd00::2"], "c": []})
    hosts = HostAddresses()
    assert await hosts.look_up(["a", "b", "c", "a"]) == {"a": "10.0.0.2", "b": "fd00::2"}
    resolver.names["a"].reverse()
    autojump_clock.jump(61)
    assert await hosts.look_up(["a"]) == {"a": "10.0.0.2"}


async def test_failures_are_tried_again_sooner_than_answers(autojump_clock: MockClock, monkeypatch) -> None:
    resolver = Resolver(monkeypatch, {"a": ["10.0.0.1"]})
    hosts = HostAddresses()
    assert await hosts.look_up(["a", "b"]) == {"a": "10.0.0.1"}
    assert sorted(resolver.asked) == ["a", "b"]
    resolver.names["b"] = ["10.0.0.2"]
    assert await hosts.look_up(["a", "b"]) == {"a": "10.0.0.1"}
    autojump_clock.jump(11)
    assert await hosts.look_up(["a", "b"]) == {"a": "10.0.0.1", "b": "10.0.0.2"}
    assert sorted(resolver.asked) == ["a", "b", "b"]
    autojump_clock.jump(61)
    resolver.names = {}
    assert await hosts.look_up(["a"]) == {"a": "10.0.0.1"}  # better than none


async def test_nobody_waits_for_a_name_longer_than_the_deadline(autojump_clock: MockClock, monkeypatch) -> None:
    Resolver(monkeypatch, {"a": ["10.0.0.1"]})
    begun = trio.current_time()
    assert await HostAddresses(3.0).look_up(["silent", "a"]) == {"a": "10.0.0.1"}
    assert trio.current_time() - begun == 3.0
    assert autojump_clock.autojump_threshold == 0


# -- silence -----------------------------------------------------------------------------------------------------------


async def test_vips_are_withdrawn_once_per_outage(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    latest, status = LatestState(), OutageStatus()
    nursery.start_soon(withdraw_when_silent, latest, status, 60.0)
    assert autojump_clock.autojump_threshold == 0
    for withdrawals in (1, 2):
        latest.put(STATE)
        assert await anext(latest) == STATE
        good_at = trio.current_time()
        status.good(good_at)
        await trio.sleep(59.9)
        assert (status.withdrawn, status.reason) == ("", "")
        status.failed(trio.current_time(), "no answer")
        assert await anext(latest) == SourceState()
        assert trio.current_time() == pytest.approx(good_at + 60.0)
        assert status.reason == "all VIPs are withdrawn: no valid answer for 60 s; no answer"
        await trio.sleep(100)
        status.failed(trio.current_time(), "refused")
        assert status.reason == "all VIPs are withdrawn: no valid answer for 60 s; refused"
        assert status.counters["withdrawals"] == withdrawals
    nursery.cancel_scope.cancel()


async def test_valid_responses_postpone_withdrawal(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    latest, status = LatestState(), OutageStatus()
    nursery.start_soon(withdraw_when_silent, latest, status, 60.0)
    assert autojump_clock.autojump_threshold == 0
    for _ in range(10):
        status.good(trio.current_time())
        await trio.sleep(50)
    assert "withdrawals" not in status.counters
    nursery.cancel_scope.cancel()
