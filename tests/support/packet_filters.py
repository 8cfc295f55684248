"""Makes the test's host one that has only iptables, so that the product chooses it as it would for a user."""

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import pytest

from pyminuteman.host.filter.firewall import NftEngine
from pyminuteman.host.setup import HostSettings
from tests.support.tools import missing

PACKET_FILTERS = ("nft", "iptables-nft", "iptables-legacy")
_PROGRAMS = Path("/usr/sbin")


def with_iptables(*values: object) -> object:
    """A case of a test that also runs with both variants of iptables."""
    return pytest.param(*values, marks=pytest.mark.iptables)


def require_nftables() -> None:
    if NftEngine().probe(HostSettings().parts):
        missing("nftables in this kernel (`make install` builds it for the guest)")


@contextlib.contextmanager
def host_with(packet_filter: str) -> Iterator[str]:
    """Yield the product's name for the packet filter. With iptables there is no ``nft``, and ``iptables`` is that variant."""
    if packet_filter != "iptables-legacy":
        require_nftables()
    if packet_filter == "nft":
        yield "nft"
        return
    with tempfile.TemporaryDirectory(dir="/run") as layer:
        for name in ("upper", "work"):
            Path(layer, name).mkdir()
        options = f"lowerdir={_PROGRAMS},upperdir={layer}/upper,workdir={layer}/work"
        subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", _PROGRAMS], check=True)
        try:
            (_PROGRAMS / "nft").unlink()
            for family, verb in product(("iptables", "ip6tables"), ("", "-save", "-restore")):
                link = _PROGRAMS / f"{family}{verb}"
                link.unlink()
                link.symlink_to(f"xtables-{packet_filter.removeprefix('iptables-')}-multi")
            yield "iptables"
        finally:
            subprocess.run(["umount", "--lazy", _PROGRAMS], check=True)
