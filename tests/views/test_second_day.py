"""What the status says when hosts disagree, or when one is away."""

from dataclasses import fields

import pytest
import trio

from pyminuteman import VIP, Backend, HealthCheck, VIPSettings
from pyminuteman.cli.backends import why_out
from pyminuteman.cli.vips.list import vip_lines
from pyminuteman.config.document import read_config
from pyminuteman.controller.restart import announce_shutdown
from pyminuteman.node.tasks.common_settings import CommonSettings
from pyminuteman.views.node import status_view
from pyminuteman.vips.claims import Claim, join
from pyminuteman.vips.shown import shown_settings
from pyminuteman.vips.table.desired import DesiredState, NameRecord
from tests.api.double import observation
from tests.controller.kernel_rig import API, WEB, vip
from tests.controller.virtual_cluster import open_cluster
from tests.support.api.answers import backends, texts
from tests.support.controller.removals import say, seen_by
from tests.support.virtual_time import on_virtual_clock, running


async def listers(node):
    return [why_out(row | {"checked": True}, None) for row in backends(await seen_by(node))["vips"][0]["backends"]]


@on_virtual_clock
async def test_copies_of_a_file_that_differ_are_named() -> None:
    async with open_cluster() as cluster:
        one, two = await cluster.start(), await cluster.start()
        await say(one, vip(WEB, 1, scheduler="rr"))
        await say(two, vip(WEB, 1, 2))
        text, copies = texts("conflict", await seen_by(one))
        assert "10.0.0.2:80 is listed on n2, but not on n1" in copies
        assert "scheduler is rr on n1 and wlc on n2" in text or "scheduler is wlc on n2 and rr on n1" in text
        assert await listers(one) == ["", "listed only by n2"]
        await say(two, vip(WEB, 2, scheduler="rr"))
        assert await listers(one) == ["", ""], "each host lists its own"
        assert texts("conflict", await seen_by(one)) == []


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"check": HealthCheck("tcp")}, "check is not set on a and tcp on b. Each of them runs its own check"),
        ({"drain_seconds": 5.0, "prefer": "host"}, "drain is 0 on a and 5 on b; prefer is empty on a and host on b."),
        ({"cut_connections": True}, "cut_connections is false on a and true on b. The definition on a is used"),
    ],
)
def test_a_conflict_names_each_setting(settings, text) -> None:
    _, (conflict,) = join([Claim(vip(WEB), node="a"), Claim(vip(WEB, **settings), node="b")])
    assert text in str(conflict)


@on_virtual_clock
async def test_checks_of_one_kind_are_compared_setting_by_setting() -> None:
    async with open_cluster() as cluster:
        one, two, three = [await cluster.start() for _ in range(3)]
        await say(one, vip(WEB, 1, check=HealthCheck("tcp", port=81)))
        await say(two, vip(WEB, 1, check=HealthCheck("tcp", port=82)))
        (text,) = texts("conflict", await seen_by(three))
        assert '{"kind": "tcp", "port": 81} on n1' in text
        assert '{"kind": "tcp", "port": 82} on n2' in text
        await say(two, vip(WEB, 1, check=HealthCheck("tcp", port=81)))
        assert texts("conflict", await seen_by(three)) == []


def test_a_claim_that_gives_only_the_kind_of_a_check_causes_no_conflict() -> None:
    whole = Claim(vip(WEB), node="a", check_kind="http", check_text='{"kind": "http", "path": "/up"}')
    bare = Claim(vip(WEB), node="b", check_kind="http")
    assert (join([whole, bare])[1], bare.shown_check) == ((), "http")


@on_virtual_clock
async def test_a_node_that_starts_while_a_vips_host_is_away_gets_its_last_check_results() -> None:
    async with open_cluster() as cluster:
        one, _, three = [await cluster.start() for _ in range(3)]
        cluster.refusing.add(12)
        await say(three, vip(WEB, 11, 12, 13, check=HealthCheck("tcp", port=81), when_all_fail="refuse"))
        await trio.sleep(10)
        cluster.cut_off(three)
        cluster.silent.add(3)
        cluster.refusing.clear()  # like a replica: its port answers, and only the VIP's check can tell
        await trio.sleep(200)
        late = await cluster.start()
        await trio.sleep(20)
        for node in (one, late):
            assert {host for host, weight in node.kernel.weights().items() if weight} == {11, 13}


def test_every_setting_is_shown_and_no_secret() -> None:
    assert set(shown_settings(VIPSettings(), None)) == {field.name.removesuffix("_seconds") for field in fields(VIPSettings)}
    for check in (
        HealthCheck("exec", command=["/bin/true", "hush"]),
        HealthCheck("http", path="/?hush", headers={"A": "hush"}),
    ):
        assert "hush" not in str(Claim(vip(WEB, check=check)).shown_check)


@on_virtual_clock
async def test_a_host_that_shuts_down_leaves_its_vips_and_the_status_names_what_is_not_checked() -> None:
    async with open_cluster() as cluster:
        one, _, three = [await cluster.start() for _ in range(3)]
        outside = VIP.tcp("11.0.0.3", 80, [Backend("10.0.0.9", 80)])
        await say(three, vip(WEB, 1, 3, check=HealthCheck("tcp", rise=1)), vip(API, 1), outside)
        for node in (three, one):
            lines = vip_lines(backends(await seen_by(node)), wide=True)
            assert ["check", '{"kind": "tcp", "rise": 1}'] in [line.split(None, 1) for line in lines]
        shown = [line.split(None, 1) for line in vip_lines(backends(await seen_by(one)), wide=True)]
        assert ["check", "as [source.health] or [health] says (syn by default)"] in shown
        assert ["drain", "as ipvs.drain_seconds says (60 s by default)"] in shown
        assert texts("check", await seen_by(one)) == []
        await announce_shutdown(three.runner.membership, three.runner.store)
        await trio.sleep(0.1)
        assert not one.kernel.weights().get(3)
        cluster.cut_off(three)
        cluster.silent.add(3)
        await trio.sleep(20)
        assert "its host was shut down" in texts("member", await seen_by(one))[0]
        for _ in ("within its lease", "after it"):
            (text,) = texts("check", await seen_by(one))
            assert text.startswith("while n3 is away, no node runs the health checks of tcp://11.0.0.1:80, tcp://11.0.0.3:80.")
            assert one.kernel.weights() == {1: 1}
            await trio.sleep(90)


@on_virtual_clock
async def test_settings_that_must_be_equal_are_compared() -> None:
    def config(**names):
        return read_config({"node": {"bind": "127.0.0.1"}, "names": names})

    async with open_cluster() as cluster:
        one, two, three, _silent = [(await cluster.start()).runner.membership for _ in range(4)]
        parts = [CommonSettings(one, config()), CommonSettings(two, config()), CommonSettings(three, config(zone="lb.test"))]
        async with running(*(part.run for part in parts)):
            await trio.sleep(60)
            ((_, text),) = parts[0].problems()
            assert text.startswith("names.zone is l4lb.minuteman on n1, but lb.test on n3.")
            cluster.cut_off(cluster.nodes[2])
            await trio.sleep(10)
            assert list(parts[0].problems()) == []


@pytest.mark.parametrize(
    ("is_implied", "address", "count"), [(True, "11.2.3.4", 1), (False, "11.2.3.4", 0), (True, "fd01::1", 0)]
)
def test_a_public_range_that_nobody_has_set_is_advised_against_only_if_names_use_it(is_implied, address, count) -> None:
    seen = observation(has_implied_range=is_implied, desired=DesiredState(names={"web": NameRecord((address,))}))
    assert len(status_view(seen).advice) == count
