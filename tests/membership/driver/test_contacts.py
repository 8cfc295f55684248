"""Contacts that are DNS names."""

import socket
from typing import Any

import pytest
import trio

from pyminuteman._system.lookup import addresses_of
from pyminuteman.addresses import Endpoint, HostPort, parse_contact
from pyminuteman.membership import open_membership
from pyminuteman.membership.driver import trio_driver as driver
from pyminuteman.membership.driver.contacts import Contacts
from tests.support.patience import PATIENT_CONFIG
from tests.support.waiting import PATIENCE_SECONDS, until_async


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("10.0.0.1", Endpoint("10.0.0.1", 61420)),
        ("[fd00::1]:7", Endpoint("fd00::1", 7)),
        ("gossip.example:7", HostPort("gossip.example", 7)),
        ("Gossip.Example.", HostPort("gossip.example", 61420)),
        ("node-1", HostPort("node-1", 61420)),
        ("11.0.0.256", None),
        ("gossip.example:70000", None),
        ("gossip..example", None),
        ("-x", None),
        ("", None),
    ],
)
def test_contacts_are_parsed_as_addresses_or_names(text: str, found: Endpoint | HostPort | None) -> None:
    if found is None:
        with pytest.raises(ValueError, match="is not NAME:PORT"):
            parse_contact(text, default_port=61420)
    else:
        assert parse_contact(text, default_port=61420) == found
        assert parse_contact(str(found), default_port=1) == found


def test_the_resolver_of_this_host_is_asked() -> None:
    assert Endpoint("127.0.0.1", 7) in addresses_of(HostPort("localhost", 7))


class Resolver:
    """Answers for names as a test sets them, in the place of the host's."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.known: dict[str, list[str]] = {}
        self.asked = 0
        monkeypatch.setattr("pyminuteman._system.lookup.socket.getaddrinfo", self)

    def __call__(self, host: str, port: int, **_: Any) -> list[Any]:
        self.asked += 1
        if host not in self.known:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_DGRAM, 17, "", (address, port)) for address in self.known[host]]


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch) -> Resolver:
    return Resolver(monkeypatch)


@pytest.mark.trio
async def test_a_failed_lookup_keeps_the_previous_addresses(resolver: Resolver, caplog: pytest.LogCaptureFixture) -> None:
    name, fixed = HostPort("a.example", 1), Endpoint("10.0.0.9", 1)
    contacts = Contacts([name, fixed, name])
    await contacts.look_up()
    await contacts.look_up()
    assert (contacts.endpoints, contacts.lost) == ((fixed,), [name])
    assert caplog.messages == ["contact a.example:1: Name or service not known; will retry"]
    resolver.known["a.example"] = ["10.0.0.1", "10.0.0.2", "10.0.0.1", "10.0.0.9"]
    await contacts.look_up()
    first, second = Endpoint("10.0.0.1", 1), Endpoint("10.0.0.2", 1)
    assert (contacts.endpoints, contacts.lost) == ((first, second, fixed), [])
    del resolver.known["a.example"]
    await contacts.look_up()
    assert contacts.endpoints == (first, second, fixed)
    assert len(caplog.messages) == 2, "it was there in between"


@pytest.mark.trio
async def test_a_node_joins_when_its_contact_gets_an_address(resolver: Resolver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(driver, "_LOOK_UP_SECONDS", 0.5)
    bind = Endpoint("127.0.0.1", 0)
    async with open_membership(name="one", bind=bind, config=PATIENT_CONFIG) as one:
        name = HostPort("gossip.example", one.me.endpoint.port)
        async with open_membership(name="two", bind=bind, config=PATIENT_CONFIG, contacts=[name]) as two:
            await until_async(lambda: resolver.asked >= 3)
            assert (two.contacts, two.active_view) == ((name,), ())
            resolver.known["gossip.example"] = ["127.0.0.1"]
            with trio.fail_after(PATIENCE_SECONDS):
                await two.wait_joined()
            assert two.contacts == (one.me.endpoint,)
