import pytest
import trio
from trio.testing import MockClock

from pyminuteman.controller.event_log import EventLog


def test_events_are_numbered_and_the_oldest_makes_room() -> None:
    log = EventLog(3, clock=lambda: 7.0)
    assert (log.oldest, log.newest, log.since(0)) == (0, 0, [])
    for number in range(5):
        event = log.emit("sync", f"number {number}", {"number": number})
    assert event.id == log.newest == 5
    assert log.oldest == 3
    assert [event.id for event in log.since(0)] == [3, 4, 5]
    assert [event.id for event in log.since(4)] == [5]
    assert log.since(5) == log.since(99) == []
    assert log.counts["sync"] == 5
    assert log.since(4)[0].data == {"number": 4}
    assert log.since(4)[0].time == 7.0


def test_each_event_log_has_its_own_id() -> None:
    assert EventLog(life="0123456789abcdef").life == "0123456789abcdef"
    lives = {EventLog().life for _ in range(3)}
    assert len(lives) == 3
    assert all(len(life) == 16 and int(life, 16) >= 0 for life in lives)


def test_an_unknown_event_kind_is_refused() -> None:
    with pytest.raises(ValueError, match="not an event kind"):
        EventLog().emit("backend_gone", "")


@pytest.mark.trio
async def test_a_waiter_is_woken_only_by_a_later_event(autojump_clock: MockClock) -> None:
    del autojump_clock  # pytest-trio installs a clock only if it is an argument
    log = EventLog()
    log.emit("sync", "before")
    woken: list[float] = []

    async def wait(number: int) -> None:
        await log.wait_beyond(number)
        woken.append(trio.current_time())

    async with trio.open_nursery() as nursery:
        began = trio.current_time()
        nursery.start_soon(wait, 0)
        nursery.start_soon(wait, 1)
        nursery.start_soon(wait, 2)
        await trio.sleep(1)
        log.emit("sync", "second")
        await trio.sleep(1)
        log.emit("sync", "third")
    assert [round(at - began) for at in woken] == [0, 1, 2]
