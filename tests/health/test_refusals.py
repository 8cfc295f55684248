"""What the silence of a UDP port means, and how a monitor acts on it."""

from __future__ import annotations

import socket

import pytest
import trio

from pyminuteman.health.exchanges import DatagramCheck
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Target, open_monitor
from pyminuteman.health.refusals import REFUSAL_STANDS_SECONDS, HostErrors, Refusals
from tests.support.waiting import PATIENCE_SECONDS


def silent(port: Refusals, now: float, *, has_errors: bool = False) -> bool:
    """Make a check of half a second that meets silence. Return whether it insisted."""
    insists = port.insists
    control = has_errors if port.take_control(now) else None
    port.note_silence(now + 0.5, insisted_seconds=0.5 * insists, is_control_refused=control)
    return insists


def seconds_insisted(port: Refusals, start: int, end: int) -> float:
    return sum(0.5 * silent(port, half / 2) for half in range(2 * start, 2 * end))


def test_silence_undoes_a_refusal_only_after_a_bounded_time() -> None:
    port = Refusals(HostErrors())
    port.note_refusal(0)
    for now in range(1, int(REFUSAL_STANDS_SECONDS)):
        silent(port, now)
        assert port.stands(now + 0.5)
    assert not port.stands(REFUSAL_STANDS_SECONDS)


def test_silence_undoes_a_refusal_at_once_if_the_host_has_an_error_to_spare() -> None:
    port = Refusals(HostErrors())
    port.note_refusal(0)
    silent(port, 0.5, has_errors=True)
    assert port.stands(1), "a port that has just refused gets no control, which would take a second error"
    silent(port, 1, has_errors=True)
    assert not port.stands(1.5)


def test_a_reply_undoes_a_refusal_and_ends_the_insisting() -> None:
    port = Refusals(HostErrors())
    port.note_refusal(0)
    silent(port, 2)
    assert port.insists
    port.note_reply()
    assert (port.stands(3), port.insists) == (False, False)


def test_healthy_ports_do_not_insist_and_share_the_controls_of_their_host() -> None:
    host = HostErrors()
    ports = [Refusals(host) for _ in range(20)]
    assert not any(silent(port, now, has_errors=True) for now in range(10) for port in ports)
    assert sum(port.take_control(now) for now in range(10, 20) for port in ports) == 5


def test_a_port_whose_neighbour_takes_all_errors_never_fails_and_is_soon_left_in_peace() -> None:
    host = HostErrors()
    healthy, dead = Refusals(host), Refusals(host)
    dead.note_refusal(0)
    assert seconds_insisted(healthy, 2, 62) > 59
    assert 9 < seconds_insisted(healthy, 62, 1062) < 12
    assert not healthy.stands(1)


def test_behind_a_firewall_a_check_insists_only_at_its_start() -> None:
    port = Refusals(HostErrors())
    assert (seconds_insisted(port, 0, 10), seconds_insisted(port, 10, 1000)) == (5, 0)


def test_each_refusal_renews_the_allowance_so_that_a_dead_port_under_traffic_stays_failed() -> None:
    port = Refusals(HostErrors())
    for now in range(0, 200, 20):
        port.note_refusal(now)
        assert seconds_insisted(port, now, now + 20) >= 19


@pytest.mark.trio
async def test_a_monitor_takes_a_silent_server_back_long_before_its_refusal_expires() -> None:
    policy = CheckPolicy(interval_seconds=0.05, timeout_seconds=PATIENCE_SECONDS)
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        server.connect(server.getsockname())  # it keeps the port, and the kernel refuses all other senders
        port = server.getsockname()[1]
        async with open_monitor() as monitor:
            with monitor.changes() as changes, trio.fail_after(REFUSAL_STANDS_SECONDS / 2):
                monitor.watch({"log": Target(DatagramCheck("127.0.0.1", port, b"", None, 0.05), policy)})
                assert not (await changes.receive())["log"].healthy
                server.close()
                with socket.socket(type=socket.SOCK_DGRAM) as restarted:
                    restarted.bind(("127.0.0.1", port))
                    assert (await changes.receive())["log"].healthy
