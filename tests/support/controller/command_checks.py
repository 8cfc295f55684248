"""A check that passes while a file exists."""

from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIPSettings
from tests.support.tools import tool


def by_file(directory, role, **settings):
    """Settings under which a backend passes while the file ``ROLE-ADDRESS`` exists."""
    command = [tool("test"), "-e", f"{directory}/{role}-{{address}}"]
    return VIPSettings(check=HealthCheck("exec", command=command, interval_seconds=0.1, timeout_seconds=30), **settings)
