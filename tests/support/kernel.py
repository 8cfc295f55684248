"""ipvsadm, for tests on a real kernel. It costs some 10 ms a start in a guest, so whole tables go through one ``-R``."""

import re
import subprocess
from functools import partial
from ipaddress import IPv6Address
from pathlib import Path

from tests.support.optional_modules import skip_if_missing
from tests.support.tools import tool
from tests.support.waiting import until

_RTF_LOCAL = 0x80000000  # linux/ipv6_route.h


def ipvsadm(*arguments: str, stdin: str = "") -> str:
    """Its output; a complaint is a failure."""
    done = subprocess.run([tool("ipvsadm"), *arguments], input=stdin, capture_output=True, text=True, check=False)
    if done.returncode or done.stderr:
        skip_if_missing(" ".join([*arguments, stdin]))
    assert (done.returncode, done.stderr) == (0, ""), (arguments, stdin, done)
    return done.stdout


def meddle(lines: str) -> None:
    """Carry out lines as ``ipvsadm -R`` does, whatever becomes of each: somebody else at work."""
    subprocess.run([tool("ipvsadm"), "-R"], input=lines, capture_output=True, text=True, check=False)


def ip(*commands: str) -> None:
    """Run ``ip`` with each."""
    subprocess.run([tool("ip", "iproute2"), "-batch", "-"], input="\n".join(commands), text=True, check=True)
    # A worker of the kernel adds the local route later (addrconf_dad_work). A SYN that comes before is forwarded, and its
    # conntrack entry then keeps the repeated one from being masqueraded.
    for address in re.findall(r"add (\S+)/128 dev \S+ nodad", "\n".join(commands)):
        until(partial(_is_local, address), f"{address} has its local route")


def _is_local(address: str) -> bool:
    routes = map(str.split, Path("/proc/thread-self/net/ipv6_route").read_text().splitlines())
    return any(route[0] == IPv6Address(address).packed.hex() and int(route[8], 16) & _RTF_LOCAL for route in routes)
