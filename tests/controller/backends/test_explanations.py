"""Which failing backends count as refusing their clients."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pyminuteman.controller.backends.explanations import refusing
from pyminuteman.vips.claims import Claim
from tests.support.controller.probing_host import REFUSED, SILENT, Host, key, web
from tests.support.controller.watcher import FAILS, HTTP, PASSES, Watcher


def test_a_backend_that_refuses_a_probe_is_refusing_and_a_silent_one_is_not() -> None:
    host = Host(web())
    host.fails(REFUSED, 1)
    host.fails(SILENT, 2)
    host.run(3)
    assert host.out().keys() == {1, 2}
    assert refusing(host.states) == {key(1)}


@pytest.mark.parametrize(("words", "found"), [("Connection refused", {key(2)}), ("answered 503", set())])
def test_without_a_probe_the_words_of_the_check_tell_whether_a_backend_refuses(words, found) -> None:
    host = Watcher(web(2, check=HTTP))
    host.checked({1: PASSES, 2: replace(FAILS, reason=words)})
    assert host.out() == {2: "unhealthy"}
    assert refusing(host.states) == found


def test_a_backend_that_has_left_its_vip_since_the_last_decision_is_not_refusing() -> None:
    host = Host(web(2))
    host.fails(REFUSED, 2)
    host.run(1)
    assert refusing(host.states) == {key(2)}
    host.table.replace([Claim(web(1))])
    assert refusing(host.states) == set()
