"""One VIP a key: slips take nothing away, and of two keys for one VIP the first has it."""

import json

from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.sources.base import SourceProblem, SourceState
from pyminuteman.sources.document import parse_vip
from pyminuteman.sources.keyed import KeyedVIPs
from pyminuteman.vips.model import VIPKey

WEB = {"listen": "tcp://11.0.0.1:80", "backend": [{"address": "10.0.0.5", "port": 8080}]}
DNS = {"listen": "udp://11.0.0.2:53", "backend": []}


def raw(document: object) -> bytes:
    return json.dumps(document).encode()


def vips(state: SourceState) -> list[str]:
    return [str(vip.key) for vip in state.vips]


def test_all_keys_together_are_the_state_in_the_order_of_the_vips() -> None:
    keyed = KeyedVIPs()
    assert keyed.state() == SourceState()
    keyed.change({b"/b": raw(WEB), b"/a": raw(DNS)})
    assert keyed.state() == SourceState((parse_vip(WEB, ""), parse_vip(DNS, "")))
    keyed.change({b"/b": None, b"/never there": None})
    assert vips(keyed.state()) == ["udp://11.0.0.2:53"]


def test_an_invalid_value_keeps_the_previous_vip() -> None:
    keyed = KeyedVIPs()
    keyed.change({b"/a": raw(WEB)})
    for wrong, reason in (
        (b"{", "not JSON"),
        (b"\xff", "not JSON"),
        (b"[" * 100_000, "not JSON"),
        (raw({"listn": ""}), "unknown key"),
    ):
        keyed.change({b"/a": wrong})
        state = keyed.state()
        assert vips(state) == ["tcp://11.0.0.1:80"]
        assert [problem.where for problem in state.problems] == ["/a"]
        assert reason in state.problems[0].reason
        assert state.problems[0].reason.endswith("its last valid content is used")
        assert state.unknown == frozenset()
    keyed.change({b"/a": raw(WEB)})
    assert keyed.state().problems == ()
    keyed.change({b"/a": b"{"})
    keyed.change({b"/a": None})
    assert keyed.state() == SourceState()


def test_a_key_that_was_never_valid_is_unknown_and_reported() -> None:
    keyed = KeyedVIPs()
    keyed.change({b"/a\xff": b"{", b"/b": raw(WEB), b"/c\n": b"3"})
    state = keyed.state()
    assert (vips(state), state.unknown) == (["tcp://11.0.0.1:80"], {None})
    assert [problem.where for problem in state.problems] == ["'/c\\n'", "/a\\xff"]
    assert "stands" not in state.problems[0].reason
    keyed.change({b"/a\xff": None, b"/c\n": raw({**DNS, "drain": "soon"})})
    state = keyed.state()
    assert state.unknown == {VIPKey.udp("11.0.0.2", 53)}
    assert state.problems[0].reason.endswith("; udp://11.0.0.2:53 stays as it is")
    keyed.change({b"/b": raw({**DNS, "drain": "soon"}), b"/c\n": None})  # another VIP than the one it described
    state = keyed.state()
    assert (vips(state), state.unknown) == (["tcp://11.0.0.1:80"], {VIPKey.udp("11.0.0.2", 53)})
    keyed.change({b"/b": None})
    assert keyed.state() == SourceState()


def test_of_two_keys_for_one_vip_the_first_has_it_until_it_is_gone() -> None:
    keyed, other = KeyedVIPs(), {**WEB, "backend": []}
    keyed.change({b"/b": raw(WEB), b"/c": raw(other)})
    state = keyed.state()
    assert state.vips == (parse_vip(WEB, ""),)
    reason = "tcp://11.0.0.1:80 is also defined in /b, which takes precedence; no VIP is removed until the duplicate is gone"
    assert state.problems == (SourceProblem("/c", reason),)
    assert state.unknown == {None}  # /c may have meant another one
    keyed.change({b"/b": None})
    assert keyed.state() == SourceState((parse_vip(other, ""),))


_values = st.sampled_from([None, b"{", raw(WEB), raw(DNS), raw({**WEB, "backend": []})])


@given(st.lists(st.dictionaries(st.sampled_from([b"a", b"b", b"c"]), _values, max_size=3), max_size=6))
def test_good_values_give_the_same_state_whatever_came_before(history: list[dict[bytes, bytes | None]]) -> None:
    keyed, fresh = KeyedVIPs(), KeyedVIPs()
    for changes in history:
        keyed.change(changes)
    last: dict[bytes, bytes | None] = {b"a": raw(WEB), b"b": raw(DNS), b"c": None}
    keyed.change(last)
    fresh.change(last)
    assert keyed.state() == fresh.state()
