"""What signals have the daemon do."""

import signal
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest
import trio

from pyminuteman.daemon.notify import Notifier
from pyminuteman.daemon.signals import SignalHandler

pytestmark = pytest.mark.trio


async def after(*numbers: int, started: bool = True) -> tuple[bool, bool, bool]:
    """Whether it ends, whether at once, and whether it leaves."""

    async def signals() -> AsyncIterator[int]:
        for number in numbers:
            yield number

    end, at_once = trio.CancelScope(), trio.CancelScope()
    orders = SignalHandler(Notifier(), at_once)
    if started:
        orders.started(SimpleNamespace(), end)  # type: ignore[arg-type]
    await orders.run(signals())
    return end.cancel_called, at_once.cancel_called, orders.leaves


async def test_a_second_stop_signal_exits_at_once() -> None:
    assert await after() == (False, False, False)
    assert await after(signal.SIGTERM) == (True, False, False)
    assert await after(signal.SIGINT, signal.SIGTERM) == (True, True, False)


async def test_the_first_sigterm_does_not_interrupt_leaving() -> None:
    assert await after(signal.SIGUSR2) == (True, False, True)
    assert await after(signal.SIGUSR2, signal.SIGTERM) == (True, False, True)
    assert await after(signal.SIGUSR2, signal.SIGTERM, signal.SIGTERM) == (True, True, True)


async def test_a_shutdown_of_the_host_ends_the_daemon_in_good_order_and_does_not_leave() -> None:
    assert await after(signal.SIGPWR, signal.SIGTERM) == await after(signal.SIGTERM, signal.SIGPWR) == (True, False, False)


async def test_during_startup_only_stop_signals_act(caplog: pytest.LogCaptureFixture) -> None:
    assert await after(signal.SIGHUP, signal.SIGUSR1, started=False) == (False, False, False)
    assert [record.getMessage().split()[0] for record in caplog.records] == ["SIGHUP", "SIGUSR1"]
    assert await after(signal.SIGTERM, started=False) == (False, True, False)
