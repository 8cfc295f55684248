"""The reason that the record of a backend in trouble carries."""

from dataclasses import replace

import pytest

from pyminuteman.vips.choosing.standing import Finder, Finding, Trouble
from pyminuteman.vips.claims import Claim
from tests.support.controller.probing_host import REFUSED, SILENT, WEB, Host, key, web
from tests.support.controller.watcher import FAILS, HTTP, PASSES, Watcher


def test_a_backend_that_refuses_a_probe_is_refusing_and_a_silent_one_is_not() -> None:
    host = Host(web())
    host.fails(REFUSED, 1)
    host.fails(SILENT, 2)
    host.run(3)
    assert host.out().keys() == {1, 2}
    assert host.states.refusing() == {key(1)}


@pytest.mark.parametrize(("failure", "found"), [(REFUSED, {key(2)}), (FAILS.failure, set())])
def test_without_a_probe_the_check_tells_whether_a_backend_refuses_whatever_its_words(failure, found) -> None:
    host = Watcher(web(2, check=HTTP))
    host.checked({1: PASSES, 2: replace(FAILS, reason="answered: login refused", failure=failure)})
    assert host.out() == {2: "unhealthy"}
    assert host.states.refusing() == found


def test_only_a_backend_in_trouble_has_a_record_which_names_the_probe_that_found_it() -> None:
    host = Host(web())
    host.fails(REFUSED, 1)
    host.run(1)
    ((pair, standing),) = host.states.decision.standings.items()
    assert (pair, standing.trouble) == ((WEB, key(1)), Trouble.EJECTED)
    assert standing.finding == Finding(Finder.PROBE, host.states.probes.backends[key(1)].reason, is_refusal=True)


def test_new_words_reach_the_record_and_resolve_no_vip_again() -> None:
    host = Watcher(web(2, check=HTTP))
    host.checked({1: PASSES, 2: FAILS})
    resolved = host.table.resolved
    host.checked({1: PASSES, 2: replace(FAILS, reason="500")})
    assert host.states.decision.standing((WEB, key(2))).finding == Finding(Finder.CHECK, "500")
    assert host.table.resolved == resolved


def test_a_backend_that_has_left_its_vip_since_the_last_decision_is_not_refusing() -> None:
    host = Host(web(2))
    host.fails(REFUSED, 2)
    host.run(1)
    assert host.states.refusing() == {key(2)}
    host.table.replace([Claim(web(1))])
    assert host.states.refusing() == set()
