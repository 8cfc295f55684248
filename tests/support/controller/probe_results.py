"""A failed check's result, and for how long a refusal keeps a backend out."""

from pyminuteman.health.monitor import Health
from tests.support.controller.probing_host import REFUSED, Host


def bad(failure, *, has_passed: bool = False) -> Health:
    return Health(healthy=False, confirmed=True, since=100.0, failure=failure, has_passed=has_passed)


def seconds_out(host: Host) -> float:
    host.fails(REFUSED, 1)
    began = host.now
    host.run(0.2)
    host.answers.clear()
    while host.out():
        host.run(0.1)
    return host.now - began
