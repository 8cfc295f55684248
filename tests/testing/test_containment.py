"""A guest plays a developer's machine, on which root runs a careless test."""

import sys
from pathlib import Path

import pytest

from pyminuteman.testing.kernel_guest import forwarded_environment, run_in_guest
from pyminuteman.testing.pytest_kernel import require_guest
from tests.conftest import ROOT
from tests.support.containment import CONTAINED

MISTAKES = {
    "sysctl -w net.ipv4.tcp_syn_retries=1": "sysctl net.ipv4.tcp_syn_retries",
    "sysctl -w vm.swappiness=7": "sysctl vm.swappiness",
    "ipvsadm -A -f 9": "ipvsadm -Sn",
    "rmmod ip_vs_sed": "ls -d /sys/module/ip_vs_s*",
    "touch /mnt/left": "ls /mnt",
    "rm /run/daemon.pid": "ls -d /run/d*",
    "hostname other": "hostname",
    "date -s 2001-01-01": "date +%Y | grep 2001",
}
"""Each command, with another that shows its effect."""
CARELESS = f"import os\ndef test_careless(): os.system({'; '.join(MISTAKES)!r})\n"
LOOK = "; ".join(f"echo $({command})" for command in MISTAKES.values())


def test_no_mistake_of_a_test_reaches_the_machine(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    require_guest(request.config)
    run = f"{sys.executable} -B -m pytest -p no:cacheprovider /tmp/careless >&2"
    script = f"""
        mount -t tmpfs none /mnt; touch /run/daemon.pid; mkdir /tmp/careless; cp /run/guest/test_careless.py /tmp/careless
        {LOOK}; echo ==
        {run} -p tests.conftest || exit; {LOOK}; echo ==
        {run} || exit; {LOOK}
    """
    environment = forwarded_environment(PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    del environment[CONTAINED]
    files = {"test_careless.py": CARELESS.encode()}
    done = run_in_guest(["sh", "-c", script], env=environment, cwd=str(ROOT), rw=[str(tmp_path)], files=files, timeout=600)
    assert done.returncode == 0, done.stderr.decode()
    before, contained, uncontained = (part.splitlines() for part in done.stdout.decode().split("==\n"))
    assert contained == before
    assert [mistake for mistake, old, new in zip(MISTAKES, before, uncontained, strict=True) if old == new] == []
