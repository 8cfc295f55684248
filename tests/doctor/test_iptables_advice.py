"""Doctor's advice for a host that has many VIPs in iptables. The rules are real, and no IPVS is needed."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from pyminuteman.doctor import limits
from pyminuteman.doctor.limits import IPTABLES_MANY_VIPS, check_iptables
from pyminuteman.host.filter.firewall import Engine, IPTablesEngine, NftEngine
from pyminuteman.host.filter.sets import Listed, Parts
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.ipvs import ServiceKey
from tests.support.host_namespaces import own_namespace

pytestmark = pytest.mark.any_kernel

PARTS = Parts(masquerade=False)  # iptables needs xt_ipvs for that, which only kernels with IPVS have
ADDRESSES = [ServiceKey.tcp(f"11.0.0.{at + 1}", 80) for at in range(IPTABLES_MANY_VIPS)]
PORTS = [ServiceKey.tcp("11.0.0.1", at + 1) for at in range(IPTABLES_MANY_VIPS)]


@pytest.fixture(autouse=True)
def namespace() -> Iterator[None]:
    with own_namespace():
        yield


def install(engine: Engine, services: list[ServiceKey], parts: Parts = PARTS) -> None:
    if reason := engine.probe(parts):
        pytest.skip(f"{engine.name} does not work on this kernel: {reason}")
    engine.install(Listed.of([], services), parts)


def finding_for(services: list[ServiceKey], parts: Parts = PARTS) -> Finding:
    install(IPTablesEngine(), services, parts)
    found = check_iptables(parts)
    assert found is not None
    return found


def test_nothing_is_said_without_rules_in_iptables() -> None:
    assert check_iptables(PARTS) is None
    install(NftEngine(), ADDRESSES)
    assert check_iptables(PARTS) is None


def test_nothing_is_said_if_the_set_up_has_no_rules() -> None:
    install(IPTablesEngine(), ADDRESSES)
    assert check_iptables(Parts(masquerade=False, guard=False, bypass=False)) is None


def test_fewer_vips_get_no_advice() -> None:
    found = finding_for(ADDRESSES[1:])
    assert (found.severity, found.what, found.fix) == (Severity.OK, "iptables has rules for 99 VIPs", "")


@pytest.mark.parametrize(
    ("services", "parts"),
    [(ADDRESSES, PARTS), (PORTS, PARTS), (ADDRESSES, replace(PARTS, guard=False))],
    ids=["addresses", "ports", "no guard"],
)
def test_many_vips_get_advice_that_is_no_failure(services: list[ServiceKey], parts: Parts) -> None:
    found = finding_for(services, parts)
    assert (found.severity, found.fixable) == (Severity.INFO, False)
    assert "100 VIPs and tries them one by one" in found.what
    assert "even those that go to no VIP" in found.what


@pytest.mark.parametrize(
    ("program", "refusal", "fix"),
    [
        ("/usr/sbin/nft", "", 'nftables works here: make sure that host.masquerade is not "iptables"'),
        (None, "there is no nft", "install nftables (apt-get install nftables, or dnf install nftables), make sure"),
        ("/usr/sbin/nft", "Not supported", "does not work here (Not supported); use a kernel"),
    ],
)
def test_the_fix_suits_the_host(monkeypatch: pytest.MonkeyPatch, program: str | None, refusal: str, fix: str) -> None:
    monkeypatch.setattr(limits, "find", lambda _name: program)
    monkeypatch.setattr(NftEngine, "probe", lambda _self, _parts: refusal)
    assert fix in finding_for(ADDRESSES).fix
