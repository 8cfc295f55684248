"""Messages about addresses and routes. A request has the layout of the kernel's answer, so each is read back."""

import socket

import pytest

from pyminuteman.host.interfaces import messages
from pyminuteman.host.interfaces.messages import Address, Route


@pytest.mark.parametrize("entry", [Address("192.0.2.10", 32, 2, 0, 5, 10), Address("2001:db8::10", 128, 3)])
def test_an_address_is_read_as_it_was_written(entry: Address) -> None:
    assert messages.decode_address(messages.address_request(entry, add=True).body) == entry


def test_an_address_of_another_family_is_passed_over() -> None:
    assert messages.decode_address(messages.ADDRESS.pack(socket.AF_PACKET, 0, 0, 0, 1)) is None


@pytest.mark.parametrize(
    "route", [Route("11.0.0.1", 5), Route("11.0.0.1", 1, source="240.0.0.9", is_mtu_locked=True), Route("fd11::1", 5, 254)]
)
def test_a_route_is_read_as_it_was_written(route: Route) -> None:
    assert messages.decode_route(messages.route_request(route, add=True).body) == route


@pytest.mark.parametrize(("offset", "value"), [(5, 2), (1, 24)], ids=["of another protocol", "to a network"])
def test_a_route_that_we_would_not_write_is_not_ours(offset: int, value: int) -> None:
    body = bytearray(messages.route_request(Route("11.0.0.1", 5), add=True).body)
    body[offset] = value
    assert messages.decode_route(bytes(body)) is None


def test_a_deletion_names_what_was_added() -> None:
    address, route = Address("192.0.2.10", 32, 2), Route("11.0.0.1", 5)
    assert address.is_single
    removal = messages.address_request(address, add=False)
    assert removal.kind == messages.DELETE_ADDRESS
    assert messages.address_request(address, add=True).body.startswith(removal.body)
    assert messages.decode_route(messages.route_request(route, add=False).body) == route
    assert messages.decode_route(messages.kernel_route_removal(route).body) is None


def test_queries_have_the_family_of_what_is_asked_for() -> None:
    assert messages.routes_query(socket.AF_INET6, messages.LOCAL_TABLE, 5)[0] == socket.AF_INET6
    assert messages.lookup_query("11.0.0.1")[:2] == bytes((socket.AF_INET, 32))


@pytest.mark.parametrize("table", [messages.LOCAL_TABLE, messages.MAIN_TABLE])
def test_only_a_route_of_the_local_table_leads_to_this_host(table: int) -> None:
    answer = messages.route_request(Route("11.0.0.1", 5, table), add=True).body
    assert messages.is_local(answer) == (table == messages.LOCAL_TABLE)
    assert messages.device_of(answer) == 5


@pytest.mark.parametrize(("prefix", "is_particular"), [(0, False), (1, False), (8, True), (32, True)])
def test_wide_routes_count_as_default_routes(prefix: int, *, is_particular: bool) -> None:
    answer = bytearray(messages.lookup_query("11.0.0.1", as_listed=True))
    answer[1] = prefix
    assert messages.is_particular(bytes(answer)) == is_particular
