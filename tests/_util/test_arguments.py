"""Addresses and paths as objects or texts, wherever one goes; and one text where a list is wanted."""

from collections.abc import Callable
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from pyminuteman.addresses import Endpoint, parse_address, parse_network
from pyminuteman.errors import ConfigurationError
from pyminuteman.etcd.client import EtcdClient, EtcdCredentials
from pyminuteman.health.checks import CommandCheck, HTTPCheck, TCPCheck
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.http_client import HttpOptions
from pyminuteman.kv import open_store
from pyminuteman.membership import Keyring, open_membership
from pyminuteman.membership.driver.contacts import parse_contacts
from pyminuteman.membership.security.keys import Key
from pyminuteman.sources.etcd import EtcdSource
from pyminuteman.sources.file import FileSource
from pyminuteman.sources.options import parse_source
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.model import VIP, Backend, InvalidVIPError, VIPKey
from pyminuteman.vips.policy import Networks

TEN = ip_address("10.0.0.1")
SIX = ip_address("fd00::1")
NOTHING = HostSettings(announce="none", masquerade="none", guard=False, portmap_bypass=False, sysctls=False)
"""Nothing of the host is to be set up."""


def test_an_endpoint_takes_an_address_and_stays_a_pair_of_text_and_number() -> None:
    assert Endpoint(TEN, 80) == Endpoint("10.0.0.1", 80) == ("10.0.0.1", 80)
    assert str(Endpoint(SIX, 80)) == "[fd00::1]:80"
    assert Endpoint("10.0.0.1", 80)._replace(port=81) == Endpoint(TEN, 81)
    for address, port in ((5, 80), (TEN, "80"), (TEN, 65536)):
        with pytest.raises(ValueError, match="is not a"):
            Endpoint(address, port)


def test_addresses_are_parsed_from_objects() -> None:
    assert parse_address(SIX) == parse_address("fd00::1")
    assert parse_network(ip_network("11.0.0.0/8")) == parse_network("11.0.0.0/8")
    for parse in (parse_address, parse_network):
        with pytest.raises(ValueError, match=r"5 is not an? .*: expected a string, or one of IPv4"):
            parse(5)


def test_vips_and_checks_take_addresses() -> None:
    assert VIPKey.tcp(SIX, 80) == VIPKey.parse("tcp://[fd00::1]:80")
    assert Backend(TEN, 80, agent=TEN) == Backend("10.0.0.1", 80, agent="10.0.0.1")
    assert TEN in Networks(ip_network("10.0.0.0/8"))
    assert Networks(TEN).texts == ("10.0.0.1",)
    assert TCPCheck(TEN, 80) == TCPCheck("10.0.0.1", 80)
    assert HTTPCheck(address=SIX, port=80).address == "fd00::1"


def test_paths_may_be_texts_or_objects(tmp_path: Path) -> None:
    options = HttpOptions(ca_file="/a", token_file=Path("/b"))
    assert (options.ca_file, options.token_file, options.key_file) == (Path("/a"), Path("/b"), None)
    assert EtcdCredentials("root", "/c").password_file == Path("/c")
    assert CommandCheck([Path("/bin/true"), "-v"]) == CommandCheck(("/bin/true", "-v"))
    assert HostSetup(HostSettings(), netns=Path("/run/netns/blue")).netns == "/run/netns/blue"
    source = parse_source(tmp_path / "vips?=#.d")
    assert isinstance(source, FileSource)
    assert source.path == tmp_path / "vips?=#.d"


def test_contacts_may_be_texts_and_addresses() -> None:
    given = ["10.0.0.1:1", SIX, "gossip.example", Endpoint(TEN, 2)]
    assert [str(contact) for contact in parse_contacts(given)] == [
        "10.0.0.1:1",
        "[fd00::1]:61420",
        "gossip.example:61420",
        "10.0.0.1:2",
    ]


@pytest.mark.trio
async def test_a_membership_takes_texts(tmp_path: Path) -> None:
    async with open_membership(
        name="web1", bind="127.0.0.1:0", addresses=[TEN], state_directory=str(tmp_path / "state")
    ) as membership:
        assert membership.me.addresses == ("10.0.0.1",)
        membership.update(addresses=[SIX])
        assert membership.me.addresses == ("fd00::1",)
        async with open_store(membership, path=str(tmp_path / "store.db"), alone_seconds=0) as store:
            await store.put_own("a", b"b")
    assert (tmp_path / "state/identity.json").exists()
    assert (tmp_path / "store.db").exists()


@pytest.mark.parametrize(
    ("arguments", "error", "said"),
    [
        ({"bind": "localhost:1"}, ConfigurationError, "bind: 'localhost' is not an IP address"),
        ({"advertise": 5}, ConfigurationError, "advertise: '5' is not an IP address"),
        ({"contacts": ["?"]}, ConfigurationError, r"contacts: '\?' is not NAME:PORT"),
        ({"contacts": "10.0.0.1:1"}, TypeError, r"contacts: expected a list, such as \['10.0.0.1:61420'\]"),
        ({"contacts": Endpoint("10.0.0.1", 1)}, TypeError, "contacts: expected a list"),
        ({"addresses": "10.0.0.1"}, TypeError, r"addresses: expected a list, such as \['10.0.0.1'\]"),
        ({"keyring": [Key.generate()]}, TypeError, r"such as Keyring\(load_key_file\(path\)"),
        ({"config": "wan"}, TypeError, r"such as MembershipConfig.wan\(\), not str"),
        ({"tags": ["zone=a"]}, TypeError, "tags: expected names and values"),
        ({"name": 5}, TypeError, "name: expected a text, not int"),
    ],
)
@pytest.mark.trio
async def test_a_membership_refuses_what_it_cannot_use(arguments: dict, error: type[Exception], said: str) -> None:
    with pytest.raises(error, match=said):
        async with open_membership(**{"name": "web1", "bind": "127.0.0.1:0", **arguments}):
            pytest.fail("it has opened")


@pytest.mark.parametrize(
    "give",
    [
        lambda: EtcdClient("http://root:secret@127.0.0.1:2379"),
        lambda: EtcdSource("http://root:secret@127.0.0.1:2379", "/vips/"),
        lambda: CommandCheck("/bin/true"),
        lambda: HostSetup(NOTHING).before_ipvs("11.0.0.1", ()),
    ],
)
def test_a_string_is_rejected_where_a_list_is_expected(give: Callable[[], object]) -> None:
    with pytest.raises(TypeError, match=r"expected a list, such as \['[/.:\w]+'\], not a single string$"):
        give()


def test_an_invalid_key_is_not_echoed() -> None:
    for given in ("secret", ["secret"]):
        with pytest.raises(TypeError, match=r"^keys: expected a list of Key, as load_key_file\(path\) gives it, not str$"):
            Keyring(given, cluster="minuteman")


@pytest.mark.trio
async def test_what_is_shared_is_of_the_right_kind() -> None:
    source = PushSource()
    with pytest.raises(TypeError, match="a collection of VIP, not str"):
        source.push(["tcp://11.0.0.1:80"])
    with pytest.raises(InvalidVIPError, match=r"such as VIPKey.parse\('tcp://198.18.0.1:80'\)"):
        VIP("tcp://11.0.0.1:80")
    with pytest.raises(InvalidVIPError, match=r"tcp://11.0.0.1:80: expected a collection of Backend"):
        VIP(VIPKey.tcp("11.0.0.1", 80), ["10.0.0.5:8080"])
    async with open_membership(name="web1", bind="127.0.0.1:0") as membership, open_store(membership) as store:
        with pytest.raises(TypeError, match="payload: expected bytes, not str"):
            await membership.multicast("topic", "text")
        with pytest.raises(TypeError, match="to: expected a NodeId"):
            await membership.unicast("web2", "topic", b"text")
        with pytest.raises(TypeError, match="key: expected a SharedKey"):
            await store.update("hits")
