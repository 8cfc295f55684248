"""The DNS server as the only one that a container has.

Loopback's many addresses stand for those of a host and its containers.
"""

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.dns_server import server as dns_server
from pyminuteman.dns_server.forwarder import may_forward
from tests.support.dns.forwarding import ask, forwarding
from tests.support.dns.serving import FOO, serving

pytestmark = pytest.mark.trio


async def test_the_answer_comes_from_the_address_that_was_asked():
    async with serving(Endpoint("0.0.0.0", 0)) as server:  # noqa: S104 - the subject of this test
        assert await ask(server, FOO, at="127.0.0.5") == ["11.0.0.35"]


@pytest.mark.parametrize("tcp", [False, True])
async def test_other_names_go_to_the_first_resolver_that_works(tmp_path, tcp):
    async with forwarding(tmp_path, "not-an-address", "127.0.0.8", "127.0.0.9") as server:
        assert await ask(server, "www.shop.example", tcp=tcp) == ["192.0.2.80"]
        assert await ask(server, "no.shop.example", tcp=tcp) == "NXDOMAIN"
        assert await ask(server, FOO, tcp=tcp) == ["11.0.0.35"]
        assert await ask(server, "www.shop.example", source="127.0.0.1", tcp=tcp) == "REFUSED"
        assert server.forwarding == {"forwarded": 2, "forwarding_failed": 0}


async def test_a_query_that_cannot_be_forwarded_fails_at_once(tmp_path, monkeypatch):
    async with forwarding(tmp_path, "127.0.0.8") as server:
        assert await ask(server, "www.shop.example") == "SERVFAIL"
        (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.9\n")
        assert await ask(server, "www.shop.example") == ["192.0.2.80"]
        monkeypatch.setattr(dns_server, "_FORWARDING_MAX", 0)
        assert await ask(server, "www.shop.example") == "SERVFAIL"
        assert server.forwarding == {"forwarded": 3, "forwarding_failed": 2}


async def test_it_is_no_open_resolver_and_makes_no_loop():
    clients = ["172.18.0.2", "fd00::2", "172.17.0.1", "9.9.9.9", "2606:4700::1"]
    assert [may_forward(client, "172.17.0.1") for client in clients] == [True, True, False, False, False]
