"""Which version and packet filter a benchmark measures in a guest. Users get nftables, so a guest without it is refused."""

import sys
from collections.abc import Mapping
from functools import cache
from pathlib import Path

from benchmarks.guests import failure
from pyminuteman import __version__
from pyminuteman.host.filter.firewall import NftEngine
from pyminuteman.host.filter.sets import Parts
from pyminuteman.testing.kernel_guest import available, run_in_guest

_ROOT = Path(__file__).resolve().parents[1]
_PROBE_SECONDS = 120


@cache
def balancer_in_guest() -> dict[str, str]:
    """What the results record under "balancer". The first call boots a guest, and ends the program unless that has nftables."""
    if reason := available():
        sys.exit(reason)
    done = run_in_guest([sys.executable, "-m", "benchmarks.balancer"], rw=[], cwd=str(_ROOT), timeout=_PROBE_SECONDS)
    if done.returncode:
        sys.exit(
            "This benchmark measures nftables, which does not work in the guest. Run `tools/install.sh bench` to build it.\n"
            + failure(done.returncode, done.console, done.stderr)
        )
    return {"version": __version__, "packet_filter": "nftables"}


def described(balancer: Mapping[str, str]) -> str:
    return f"pyminuteman {balancer['version']} with {balancer['packet_filter']}"


if __name__ == "__main__":
    # A node with default settings uses nftables if this same probe finds no problem, and otherwise falls back to iptables.
    sys.exit(NftEngine().probe(Parts()) or 0)
