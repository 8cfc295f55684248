"""Accepted address types, and errors for arguments of the wrong type."""

import re
from collections.abc import Callable
from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

import pytest

from pyminuteman.ipvs import (
    Destination,
    ForwardingMethod,
    InvalidDestinationError,
    InvalidServiceError,
    IPVSTable,
    Persistence,
    Scope,
    Service,
    ServiceKey,
)
from pyminuteman.testing.fake_kernel import FakeKernel

WEB = Service.tcp("11.0.0.1", 80)
KEY = WEB.key


@pytest.mark.parametrize("text", ["11.0.0.1", "fd00::1"])
def test_objects_of_ipaddress_are_addresses(text: str) -> None:
    address = ip_address(text)
    assert Service.tcp(address, 80) == Service.tcp(text, 80)
    assert ServiceKey.udp(address, 53) == ServiceKey.udp(text, 53)
    assert Destination(address, 80) == Destination(text, 80)
    assert Destination(address, 80).address == ServiceKey.sctp(address, 1).address == text
    for network in (address, ip_network(address)):
        assert KEY.tcp(text, 80) in Scope.networks(network)
        assert KEY.tcp("12.0.0.1", 80) not in Scope.networks(network)


def test_a_scope_takes_networks_and_services_as_objects() -> None:
    scope = Scope.networks(ip_network("11.0.0.0/8"), "fd00::/8")
    assert (str(scope), WEB in scope, KEY in scope) == ("11.0.0.0/8 fd00::/8", True, True)
    assert KEY in Scope.services([WEB])
    assert WEB in Scope.services([KEY])


def table(**arguments: Any) -> IPVSTable:
    return IPVSTable(**{"scope": Scope.everything(), "backend": FakeKernel(), **arguments})


WRONG: dict[str, tuple[Callable[[], object], type[Exception], str]] = {
    "address": (lambda: Service.tcp(11, 80), InvalidServiceError, "11 is not an IP address: expected a string, or one of"),
    "interface": (lambda: Destination(ip_interface("10.0.0.1/8"), 80), InvalidDestinationError, "'10.0.0.1/8' is not an IP"),
    "service without its key": (lambda: Service("tcp", "11.0.0.1", 80), InvalidServiceError, "Service.tcp(address, port)"),
    "flags": (lambda: Service(KEY, flags="sh-port"), InvalidServiceError, "expected ServiceFlags"),
    "persistence": (lambda: Service(KEY, persistence=60), InvalidServiceError, "Persistence(timeout_seconds=360), not int"),
    "netmask": (lambda: Service(KEY, persistence=Persistence(60, 24)), InvalidServiceError, 'such as "255.255.255.0"'),
    "forward": (lambda: Destination("10.0.0.1", 80, forward="route"), InvalidDestinationError, "'route' is not a valid Forw"),
    "tunnel": (
        lambda: Destination("10.0.0.1", 80, forward=ForwardingMethod.TUNNEL, tunnel="gue"),
        InvalidDestinationError,
        "Tunnel(TunnelType.GUE, 6080), not str",
    ),
    "scope as a text": (
        lambda: table(scope="11.0.0.0/8"),
        TypeError,
        'expected a Scope, such as Scope.networks("198.18.0.0/15")',
    ),
    "no scope": (lambda: table(scope=None), TypeError, "expected a Scope"),
    "drain": (lambda: table(drain=60), TypeError, "DrainPolicy(timeout_seconds=60), not int"),
    "networks in a list": (lambda: Scope.networks(["11.0.0.0/8"]), TypeError, "as in Scope.networks(*networks), not ["),
    "marks in a list": (lambda: Scope.fwmarks([1, 2]), TypeError, "as in Scope.fwmarks(*fwmarks), not [1, 2]"),
    "mark": (lambda: Scope.fwmarks("1"), TypeError, "a number, or a range of numbers, not str"),
    "one service for a collection": (lambda: Scope.services(KEY), TypeError, "expected a collection of services"),
    "services as texts": (lambda: Scope.services(["tcp"]), TypeError, "ServiceKey.tcp("),
    "rule of a scope": (lambda: Scope("11.0.0.0/8", ""), TypeError, "for networks there is Scope.networks"),
    "scope or a text": (lambda: Scope.everything() | "11.0.0.0/8", TypeError, "unsupported operand"),
    "scope without a text": (lambda: Scope.everything() - "11.0.0.0/8", TypeError, "unsupported operand"),
    "in scope": (lambda: "11.0.0.1" in Scope.everything(), TypeError, "a Service or its key"),
    "in a table": (lambda: "11.0.0.1" in table(), TypeError, "a Service or its key"),
    "of a table": (lambda: table()["11.0.0.1"], TypeError, "a Service or its key"),
    "statistics": (lambda: table().statistics("11.0.0.1"), TypeError, "a Service or its key"),
    "zero": (lambda: table().zero("11.0.0.1"), TypeError, "a Service or its key"),
    "only": (lambda: table().converge({}, only=["11.0.0.1"]), TypeError, "a Service or its key"),
    "desired as a list": (lambda: table().converge([WEB]), TypeError, "expected services with their destinations, such as {"),
    "some desired as a list": (lambda: table().plan([WEB], only=[WEB]), TypeError, "expected services with their dest"),
    "plan": (lambda: table().apply({WEB: []}), TypeError, "table.converge(desired) plans and applies"),
    "set without a service": (lambda: table().set_service(KEY, []), InvalidServiceError, "is not a Service"),
}


@pytest.mark.parametrize(("give", "error", "said"), WRONG.values(), ids=WRONG)
def test_a_type_error_names_the_expected_type(give: Callable[[], object], error: type[Exception], said: str) -> None:
    with pytest.raises(error, match=re.escape(said)):
        give()


def test_a_service_is_accepted_as_its_key() -> None:
    one = table()
    one.converge({WEB: [Destination("10.0.0.1", 80)]})
    assert one.statistics(WEB) == one.statistics(KEY)
    one.zero(WEB)
    assert len(one.converge({WEB: []}, only=[WEB]).plan) == 1
