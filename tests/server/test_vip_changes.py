"""Who keeps a copy of all VIPs, and is told of changes alone, has what there is."""

from random import Random
from typing import Any

from pyminuteman.server import vip_changes
from pyminuteman.server.vip_changes import VIPChanges
from pyminuteman.vips.model import VIPKey


def test_a_copy_updated_from_changes_stays_equal() -> None:
    rng, changes = Random(7), VIPChanges("a")  # noqa: S311
    now: dict[VIPKey, Any] = {}
    word, copy = changes.update(now), dict(now)
    for _ in range(300):
        now = dict(now)
        for _ in range(rng.randrange(3)):
            key = VIPKey.tcp(f"11.0.0.{rng.randrange(20)}", 80)
            if now.pop(key, None) is None or rng.random() < 0.5:
                now[key] = object()
        last = changes.update(now)
        if rng.random() < 0.5:
            found = changes.since(word)
            assert found is not None
            assert all(copy.pop(key, None) is not now.get(key) or key not in now for key in found)
            copy |= {key: now[key] for key in found if key in now}
            assert copy == now
            word = last


def test_an_unknown_cursor_requires_a_full_listing(monkeypatch: Any) -> None:
    monkeypatch.setattr(vip_changes, "_GONE_KEPT", 1)
    changes = VIPChanges("a")
    first = changes.update({VIPKey.tcp("11.0.0.1", 80): object()})  # type: ignore[dict-item]
    assert changes.since(first) == []
    assert [changes.since(word) for word in ("", "b-1", "a-", "a-2", "a--1", "a-1²", "a-" + "1" * 30)] == [None] * 7
    for number in range(2, 6):  # each takes the place of the one before
        last = changes.update({VIPKey.tcp(f"11.0.0.{number}", 80): object()})  # type: ignore[dict-item]
    assert changes.since(first) is None
    assert changes.since(last) is not None


def test_the_same_state_keeps_its_cursor() -> None:
    changes, state = VIPChanges("a"), {VIPKey.tcp("11.0.0.1", 80): object()}
    cursor = changes.update(state)
    assert changes.update(state) == cursor
    assert changes.since(cursor) == []
