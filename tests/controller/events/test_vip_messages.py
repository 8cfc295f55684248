"""The texts and the data of events about VIPs and their backends."""

import pytest

from pyminuteman.controller.events.vip_messages import BackendChange, VIPReports
from pyminuteman.vips.choosing.standing import Finder, Finding
from pyminuteman.vips.table.desired import DesiredState
from tests.support.controller.probing_host import REFUSED, WEB, Host, key, web
from tests.support.controller.vip_events import vip_events


def before_and_after_refusals(*numbers: int) -> tuple[DesiredState, DesiredState]:
    """Of a VIP with a title and two backends."""
    host = Host(web(2, title="shop"))
    before = host.state
    host.fails(REFUSED, *numbers)
    host.run(1)
    return before, host.state


def test_the_event_of_a_new_vip_has_its_title() -> None:
    ((kind, text, data),) = vip_events(Host().state, Host(web(2, title="shop")).state)
    assert (kind, data["title"]) == ("vip_added", "shop")
    assert text.startswith(f"{WEB} (shop) is defined by")


def test_the_event_of_a_backend_does_not_count_the_working_ones_if_their_number_is_unknown() -> None:
    change = BackendChange(WEB, key(1), None, "shop")
    assert change.kind == "backend_in"
    assert change.describe() == (
        f"{WEB} (shop): {key(1)} takes connections again",
        {"vip": str(WEB), "backend": str(key(1)), "title": "shop"},
    )


def test_a_deferred_change_of_a_backend_has_no_event() -> None:
    states, offered = before_and_after_refusals(1), []

    def defer(change: BackendChange) -> bool:
        offered.append((change.kind, change.backend))
        return True

    assert [kind for kind, _, _ in vip_events(*states)] == ["backend_out"]
    assert list(vip_events(*states, defer)) == []
    assert offered == [("backend_out", key(1))]


@pytest.mark.parametrize("words", ["refused", "{}: refused"])
def test_the_event_of_a_vip_that_fails_open_names_each_backend_once(words: str) -> None:
    reports = VIPReports(why=lambda _vip, backend: Finding(Finder.PROBE, words.format(backend)))
    (report,) = reports.follow(*before_and_after_refusals(1, 2), 0.0, str)
    text, data = report.describe()
    assert (report.kind, data["title"]) == ("failed_open", "shop")
    assert f"{key(1)}: refused; {key(2)}: refused" in text
    assert text.count(str(key(1))) == 1
