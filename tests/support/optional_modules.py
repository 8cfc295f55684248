"""Skips a kernel test when it asks for a part of IPVS that this kernel was built without, as WSL 2 lacks ``fo`` and ``ovf``.

ipvsadm must confirm that the part is missing, so that a fault of ours is not taken for that. The guest kernels have all parts
(``testing/test_kernel_guest.py``).
"""

import re
import subprocess
from errno import EAFNOSUPPORT, ENOENT
from functools import cache

import pytest

from pyminuteman.ipvs import AddService, EditService, NetlinkBackend, Plan
from pyminuteman.testing.fake_kernel import SCHEDULERS
from tests.support.tools import tool

_TRIAL = "192.0.2.255:9"
_TRIAL_IPV6 = "[2001:db8::ffff]:9"


@cache
def _refuses(address: str, *options: str) -> bool:
    """Whether ipvsadm cannot add such a service. Every kernel of a distribution has ``rr``."""
    program = tool("ipvsadm")
    if subprocess.run([program, "-A", "-u", address, *options], capture_output=True, check=False).returncode:
        return True
    subprocess.run([program, "-D", "-u", address], check=True)
    return False


def skip_if_missing(rules: str) -> None:
    """Call this when the kernel has refused these rules of ipvsadm."""
    if _refuses(_TRIAL, "-s", "rr"):
        return  # nothing works, so the cause is another
    for scheduler in sorted(SCHEDULERS.intersection(re.findall(r"-s (\w+)", rules))):
        if _refuses(_TRIAL, "-s", scheduler):
            pytest.skip(f"this kernel lacks the scheduler {scheduler} (the module ip_vs_{scheduler})")
    if "--pe sip" in rules and _refuses(_TRIAL, "-s", "rr", "-p", "60", "--pe", "sip"):
        pytest.skip("this kernel lacks the persistence engine sip (the module ip_vs_pe_sip)")
    if re.search(r"\[| -6", rules) and _refuses(_TRIAL_IPV6, "-s", "rr"):
        pytest.skip("this kernel lacks IPVS for IPv6 (CONFIG_IP_VS_IPV6)")


def watch_refusals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Call :func:`skip_if_missing` for the services that the kernel refuses to this process."""
    execute = NetlinkBackend.execute

    def watched(backend: NetlinkBackend, plan: Plan, **options: bool) -> dict[int, tuple[int, str]]:
        failures = execute(backend, plan, **options)
        refused = [plan[at] for at, (errno, _) in failures.items() if errno in {ENOENT, EAFNOSUPPORT}]
        services = [str(operation) for operation in refused if isinstance(operation, AddService | EditService)]
        try:
            if services:
                skip_if_missing("\n".join(services))
        except pytest.skip.Exception:
            backend.close()  # the test may not have reached its with block
            raise
        return failures

    monkeypatch.setattr(NetlinkBackend, "execute", watched)
