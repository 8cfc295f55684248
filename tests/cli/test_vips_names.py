"""Single runs of ``minuteman vips apply`` with host names that fail or are slow. Real files, a fake kernel."""

import json

import pytest

from pyminuteman.cli import exit_codes
from pyminuteman.sources.host_names import address_cache
from tests.sources.support import Resolver
from tests.support.cli.vip_files import OLD, Vips
from tests.support.waiting import until_async

pytestmark = pytest.mark.concurrent


@pytest.fixture
def vips(cli):
    return Vips(cli)


@pytest.fixture
def resolver(monkeypatch):
    return Resolver(monkeypatch, {"web": ["10.9.0.1"]})


def vip(number, *backends):
    return f'[[vip]]\nlisten = "tcp://11.0.0.{number}:80"\nbackend = {json.dumps(backends)}\n'


def backends(cli):
    return [line.split()[4] for line in cli.rules if line.startswith("-a")]


def test_a_failing_name_keeps_its_addresses_and_blocks_no_removal(vips, cli, resolver):
    vips("apply", web=vip(1, "web", "typo", "10.9.0.7"), expect=4)
    resolver.names.clear()
    done = vips("apply", web=vip(1, "web:81", "typo"), expect=4)
    assert backends(cli) == ["10.9.0.1:81"]
    assert "it keeps its last addresses" in done.stderr


@pytest.mark.usefixtures("resolver")
def test_a_dry_run_saves_nothing(vips, cli):
    vips("apply", "--dry-run", web=vip(1, "web"))
    assert [path.name for path in cli.directory.iterdir()] == ["web.toml"]


@pytest.mark.usefixtures("resolver")
def test_a_run_that_cannot_save_says_so(vips, cli, monkeypatch):
    monkeypatch.setattr("pyminuteman.cli.vips.apply._SAVED_ADDRESSES", cli.directory / "missing" / "saved")
    assert "saved cannot be written" in vips("apply", web=vip(1, "web")).stderr
    assert backends(cli) == ["10.9.0.1:80"]


@pytest.mark.usefixtures("resolver")
def test_a_named_vip_without_any_address_stays_and_protects_no_other_service(vips, cli):
    named = '[[vip]]\nname = "db"\nport = 80\nbackend = ["{}"]\n'
    vips("apply", web=named.format("10.9.0.7"))
    cli.load(OLD)
    vips("apply", "--scope", "everything", "--yes", web=named.format("typo"), expect=4)
    assert backends(cli) == ["10.9.0.7:80"]


def test_other_vips_do_not_wait_for_a_slow_name_and_its_own_vip_is_left_alone_meanwhile(vips, cli, monkeypatch):
    meanwhile = []

    async def resolve(*_):
        await until_async(lambda: "10.9.0.9:80" in backends(cli))
        meanwhile.extend(backends(cli))
        return ["10.9.0.1"]

    monkeypatch.setattr(address_cache, "resolve", resolve)
    vips("apply", web=vip(1, "10.9.0.7", "10.9.0.8"))
    vips("apply", "--scope", "everything", web=vip(1, "slow", "10.9.0.8") + vip(2, "10.9.0.9"))
    assert sorted(meanwhile) == ["10.9.0.7:80", "10.9.0.8:80", "10.9.0.9:80"]
    assert sorted(backends(cli)) == ["10.9.0.1:80", "10.9.0.8:80", "10.9.0.9:80"]


@pytest.mark.usefixtures("resolver")
def test_a_loss_that_is_small_in_the_whole_table_needs_no_confirmation_beside_a_slow_name(vips, cli):
    others = [f"10.9.1.{host}" for host in range(1, 5)]
    vips("apply", web=vip(1, "10.9.0.6", "10.9.0.7", "10.9.0.8") + vip(2, *others))
    done = vips("apply", "--timeout", "2", web=vip(1, "10.9.0.6") + vip(2, "silent", *others), expect=4)
    assert "still looking up silent" in done.stderr
    assert sorted(backends(cli)) == [f"{address}:80" for address in ("10.9.0.6", *others)]


@pytest.mark.usefixtures("resolver")
def test_a_slow_name_lets_no_large_loss_pass_and_json_stays_one_document(vips, cli):
    vips("apply", web=vip(1, "10.9.0.6", "10.9.0.7", "10.9.0.8"))
    text = vip(1) + vip(2, "silent")
    refused = vips("apply", "--timeout", "2", web=text, expect=exit_codes.USAGE)
    assert "still looking up silent" in refused.stderr
    assert len(backends(cli)) == 3
    assert json.loads(vips("apply", "--timeout", "2", "--yes", "-o", "json", web=text, expect=4).stdout)["done"] == 3


@pytest.mark.usefixtures("resolver")
def test_a_refusal_after_the_first_plan_does_not_say_that_nothing_was_changed(vips, cli):
    vips("apply", web=vip(1, "10.9.0.6", "10.9.0.7", "10.9.0.8"))
    text = vip(1, "10.9.0.6", "silent") + vip(2, "10.9.0.9")
    refused = vips("apply", "--timeout", "2", "--max-loss", "10", web=text, expect=exit_codes.USAGE)
    assert sorted(backends(cli)) == [f"10.9.0.{host}:80" for host in range(6, 10)]
    assert "The last plan was not applied." in refused.stderr
    assert "Nothing was changed" not in refused.stderr
