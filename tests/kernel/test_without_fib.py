"""A kernel that has nftables, but cannot load nft_fib_inet."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.firewall import NftEngine
from pyminuteman.host.filter.sets import Listed, Parts
from pyminuteman.host.filter.sources import Source
from pyminuteman.host.journal import Journal
from pyminuteman.host.options import HostSettings
from pyminuteman.host.setup import HostSetup
from tests.support.forwarding import MASQUERADE
from tests.support.host_namespaces import own_namespace
from tests.support.packet_filters import require_nftables
from tests.support.sites.every_path import HOST, SetUp, Site, ask

_LOADER = Path("/proc/sys/kernel/modprobe")


@pytest.fixture
def _without_fib(tmp_path: Path) -> Iterator[None]:
    usual, refusing = _LOADER.read_text().strip(), tmp_path / "modprobe"
    refusing.write_text(f'#!/bin/sh\ncase "$*" in *fib*) exit 1;; esac\nexec {usual} "$@"\n')
    refusing.chmod(0o755)
    _LOADER.write_text(str(refusing))
    yield
    _LOADER.write_text(usual)


@pytest.mark.kernel(fresh=True)  # no other test may have loaded the module
@pytest.mark.usefixtures("_without_fib")
def test_only_the_standbys_own_backends_are_lost_and_the_status_names_the_module(tmp_path: Path) -> None:
    require_nftables()
    with ExitStack() as stack:
        site = Site(SetUp("standby", guard=False, masquerade="auto"), tmp_path, stack)
        site.start()
        ways = [way for way in site.ways() if way.vip.forward == MASQUERADE and way.vip.backend != "host"]
        ends = {way: site.connect(way) for way in ways}
        answers = ask(ends.values())
        assert [answers[ends[way]] for way in ways] == [str(way.vip.port) for way in ways]
        status = site.status()
        assert status["problems"] == []
        assert [step["step"] for step in status["host"] if "modprobe nft_fib_inet" in step["reason"]] == ["nftables"]
        assert "another program" not in site.cluster.log(HOST)

    with pytest.raises(HostSetupError, match="modprobe nft_fib_inet"):
        NftEngine().install(Listed(all_but=frozenset()), Parts())

    with own_namespace():
        engine, sources = NftEngine(), (Source("eth0", "10.8.0.0/16", "10.255.0.1"),)
        engine.install(Listed(), Parts())
        engine.set_sources(sources)
        assert (engine.sources, engine.checks_sources) == (sources, False)

    with own_namespace(), HostSetup(HostSettings(guard=False), journal=Journal(tmp_path)) as alone:
        alone.set_up()
        assert alone.masquerade_unlisted(), "without a daemon, iptables is used"
