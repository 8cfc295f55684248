"""VIP addresses on a device of a namespace, as addresses and as routes: a bridge here, for not every kernel has dummies."""

import os
import subprocess
import threading
from collections.abc import Iterator

import pytest

from pyminuteman.host.announcing.announcements import VIPAddresses
from pyminuteman.host.announcing.client_routes import Needs
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.interfaces.links import Announce, Links
from pyminuteman.host.interfaces.survey import routed_networks
from pyminuteman.host.sysctls import write_sysctl
from tests.support.host_namespaces import own_namespace
from tests.support.kernel import ip

ONE, TWO, SIX, MORE = "11.0.0.1", "11.0.0.2", "fd01::1", "fd01::2"


@pytest.fixture(autouse=True)
def namespace() -> Iterator[None]:
    with own_namespace():
        yield


@pytest.fixture(params=list(Announce), ids=lambda mode: mode.name.lower())
def mode(request: pytest.FixtureRequest) -> Announce:
    found: Announce = request.param
    return found


@pytest.fixture
def vips(mode: Announce) -> Iterator[VIPAddresses]:
    ip("link add minuteman type bridge", "link set minuteman up")
    if mode is Announce.INSIDE:
        give_address("10.9.0.2")
    with VIPAddresses(mode=mode) as made:
        yield made


def give_address(address: str) -> None:
    """What a container has besides: here on another bridge."""
    ip("link add eth0 type bridge", f"address add {address}/24 dev eth0", "link set eth0 up")


def routed(address: str) -> str:
    environment = os.environ | {"LD_PRELOAD": ""}  # under a sanitizer: ip has leaks of its own
    done = subprocess.run(["ip", "route", "get", address], capture_output=True, text=True, check=False, env=environment)
    return done.stdout.split()[0] if done.stdout else "unreachable"


def test_an_announced_address_is_local_until_withdrawn(vips: VIPAddresses) -> None:
    assert vips.present() == frozenset()
    assert routed(ONE) != "local"
    vips.announce([ONE, SIX])
    assert vips.present() == {ONE, SIX}
    assert (routed(ONE), routed(SIX)) == ("local", "local")
    vips.withdraw([ONE])
    assert vips.present() == {SIX}
    assert routed(ONE) != "local"


def test_announce_and_withdraw_are_idempotent(vips: VIPAddresses) -> None:
    vips.announce([ONE, SIX])
    vips.announce([ONE, TWO, SIX, MORE, "FD01:0::1"])
    assert vips.present() == {ONE, TWO, SIX, MORE}
    vips.withdraw(["11.9.9.9", "fd01::99", TWO, MORE])
    assert vips.present() == {ONE, SIX}
    vips.announce([])


def test_thousands_of_addresses_are_announced_at_once(vips: VIPAddresses) -> None:
    many = {f"11.{n // 250}.1.{n % 250 + 1}" for n in range(2000)} | {f"fd01::{n:x}" for n in range(1, 500)}
    vips.announce(many)
    assert vips.present() == many
    vips.withdraw(many)
    assert vips.present() == frozenset()


def test_foreign_addresses_are_left_alone(vips: VIPAddresses) -> None:
    ip("link add other type bridge", "link set other up", f"addr add {TWO}/32 dev other", "addr add 10.0.0.1/24 dev minuteman")
    ip("route add local 11.0.0.7 dev minuteman scope host table local")
    vips.announce([ONE])
    assert vips.present() == {ONE}
    vips.withdraw([ONE, TWO, "10.0.0.1"] if vips.mode is Announce.ROUTE else [ONE, TWO])
    shown = subprocess.run(["ip", "-o", "addr"], capture_output=True, text=True, check=True).stdout
    assert f"inet {TWO}/32" in shown
    assert "inet 10.0.0.1/24" in shown
    assert routed("11.0.0.7") == "local"


def test_refused_addresses_are_reported_and_the_rest_announced(vips: VIPAddresses) -> None:
    for device in ("lo", "minuteman"):
        write_sysctl(f"net.ipv6.conf.{device}.disable_ipv6", "1")
    with pytest.raises(HostSetupError, match="1 of 2 addresses could not be announced on minuteman") as caught:
        vips.announce([ONE, SIX])
    assert SIX in str(caught.value)
    assert "net.ipv6.conf.minuteman.disable_ipv6=0" in str(caught.value)
    assert vips.present() == {ONE}


def test_a_missing_device_error_has_the_command_to_create_it(mode: Announce) -> None:
    vips = VIPAddresses(device="nothing", mode=mode)
    assert vips.present() == frozenset()
    vips.withdraw([ONE])
    with pytest.raises(HostSetupError, match="there is no device nothing; ip link add nothing type dummy"):
        vips.announce([ONE])


def test_a_device_that_is_down_is_switched_on(vips: VIPAddresses) -> None:
    ip("link set minuteman down")
    vips.announce([ONE])
    assert routed(ONE) == "local"


def test_a_device_that_was_made_anew_is_found(vips: VIPAddresses) -> None:
    vips.announce([ONE])
    ip("link del minuteman", "link add minuteman type bridge", "link set minuteman up")
    assert vips.present() == frozenset()
    vips.announce([ONE])
    assert vips.present() == {ONE}


def test_vip_addresses_reopens_after_close(vips: VIPAddresses) -> None:
    vips.announce([ONE])
    vips.close()
    vips.close()
    assert vips.present() == {ONE}


def test_vip_addresses_is_thread_safe(vips: VIPAddresses) -> None:
    sets = [{f"11.{n}.0.{m}" for m in range(1, 60)} for n in range(4)]
    threads = [threading.Thread(target=vips.announce, args=(part,)) for part in sets]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert vips.present() == set().union(*sets)


def shown(address: str) -> str:
    environment = os.environ | {"LD_PRELOAD": ""}  # as in :func:`routed`
    return subprocess.run(["ip", "route", "get", address], capture_output=True, text=True, check=True, env=environment).stdout


def test_inside_connections_come_from_an_address_of_the_namespace() -> None:
    ip("link add minuteman type bridge", "link set minuteman up", "address add 10.1.0.1/24 dev minuteman")
    with VIPAddresses(mode=Announce.INSIDE) as vips:
        with pytest.raises(
            HostSetupError, match="the namespace has no IPv4 address that connections could come from; will retry"
        ):
            vips.announce([ONE, SIX])
        assert vips.present() == {SIX}
        give_address("10.9.0.2")
        vips.announce([ONE, SIX])
        assert vips.present() == {ONE, SIX}
        assert "src 10.9.0.2" in shown(ONE)
        ip(
            "link add eth1 type bridge",
            "address add 10.8.0.2/24 dev eth1",
            "link set eth1 up",
            "route add default via 10.8.0.1",
        )
        vips.announce([TWO])
        assert "src 10.8.0.2" in shown(TWO), "the default route decides where there is one"
        assert vips.withdraw_stale() == {ONE}
        vips.announce([ONE])
        ip("address del 10.8.0.2/24 dev eth1")
        assert vips.withdraw_stale() == {ONE, TWO}, (
            "the kernel leaves routes of the table local, though nobody has the address any more"
        )
        assert vips.present() == {SIX}
        vips.announce([ONE, TWO])
        assert ("src 10.9.0.2" in shown(ONE), "src 10.9.0.2" in shown(TWO)) == (True, True)
        assert vips.withdraw_stale() == frozenset()


@pytest.mark.parametrize("name", ["", "sixteen-letters-", "a/b", "a b", "a\0b"])
def test_an_invalid_device_name_is_refused(name: str) -> None:
    with Links() as links, pytest.raises(HostSetupError, match="is not a valid device name"):
        links.get(name)


def test_a_namespace_that_is_not_there_is_an_error() -> None:
    with pytest.raises(HostSetupError, match="/no/such cannot be opened: No such file"):
        Links("/no/such")
    with pytest.raises(HostSetupError, match="it is not a network namespace"):
        Links("/proc/self/ns/mnt")
    closed = Links()
    closed.close()
    with pytest.raises(ValueError, match="closed"):
        closed.get("lo")


def test_an_invalid_address_is_refused(vips: VIPAddresses) -> None:
    with pytest.raises(ValueError, match=r"11\.0\.0"):
        vips.announce(["11.0.0"])


def test_an_unsupported_device_kind_names_its_module() -> None:
    with Links() as links:
        assert links.get("nothing") is None
        with pytest.raises(HostSetupError, match="no-such-kind; load its module: modprobe no-such-kind"):
            links.add("nothing", "no-such-kind")
        assert links.add("bridge0", "bridge")
        assert not links.add("bridge0", "bridge")
        made = links.get("bridge0")
        assert made is not None
        assert (made.kind, made.is_up) == ("bridge", True)
        links.delete(made)
        links.delete(made)
        assert links.get("bridge0") is None


def test_a_floating_address_is_a_route_while_it_floats() -> None:
    ip("link add minuteman type bridge", "link set minuteman up")

    def is_an_address() -> bool:
        return ONE in subprocess.run(["ip", "address"], capture_output=True, text=True, check=True).stdout

    with VIPAddresses() as plain, VIPAddresses(floating=[ONE]) as floating:
        plain.announce([ONE])
        assert floating.demote(frozenset({ONE}))
        assert (floating.present(), routed(ONE), is_an_address()) == ({ONE}, "local", False)
        assert not floating.demote(frozenset({ONE}))
        assert plain.demote(frozenset({ONE}))
        assert (plain.present(), routed(ONE), is_an_address()) == ({ONE}, "local", True)
        floating.withdraw([ONE])
        floating.announce([ONE, TWO])
        floating.withdraw([TWO])
        assert floating.present() == {ONE}, "it outlives the device's last address"
        plain.withdraw([ONE])
        assert routed(ONE) != "local"


def test_the_routes_of_clients_follow_the_needs_and_go_with_their_addresses(vips: VIPAddresses) -> None:
    addresses = frozenset({ONE, TWO, SIX})
    vips.announce(addresses)
    for with_udp in (ONE, TWO):
        vips.route_clients(Needs(addresses, frozenset({with_udp}), hashed=frozenset({ONE, SIX})))
        assert ["mtu lock" in shown(address) for address in (ONE, TWO)] == [with_udp == ONE, with_udp == TWO]
    assert f"src {ONE} " not in shown(ONE)
    assert f"src {SIX} " not in shown(SIX)
    assert vips.present() == addresses
    assert not [network for network in routed_networks("minuteman") if str(network).startswith("11.")], "init would avoid them"
    vips.withdraw(addresses)
    assert vips.present() == frozenset()
    assert "local" not in {routed(address) for address in addresses}


def test_a_route_does_not_outlive_an_address_that_another_program_has_removed(vips: VIPAddresses) -> None:
    vips.announce([ONE])
    vips.route_clients(Needs(frozenset({ONE})))
    ip("link del minuteman", "link add minuteman type bridge", "link set minuteman up")
    vips.route_clients(Needs(vips.present()))
    assert routed(ONE) != "local"


def test_traffic_to_an_address_of_another_device_keeps_its_route(vips: VIPAddresses) -> None:
    ip("link add other type bridge", "link set other up", f"addr add {TWO}/32 dev other")
    vips.announce([TWO])
    vips.route_clients(Needs(*3 * [frozenset({TWO})]))
    assert f"src {TWO} " in shown(TWO)
    assert "mtu" not in shown(TWO)


def test_an_address_that_stays_is_local_after_its_route_is_undone(vips: VIPAddresses) -> None:
    addresses = frozenset({ONE, SIX})
    vips.announce(addresses)
    vips.route_clients(Needs(addresses, addresses, addresses))
    assert vips.unroute_clients()
    assert not vips.unroute_clients()
    assert (vips.present(), routed(ONE), routed(SIX)) == (addresses, "local", "local")
    assert "mtu" not in shown(ONE)


WITH_SOURCES = pytest.mark.parametrize(
    ("mode", "vip", "first", "second"),
    [
        (Announce.ADDRESS, ONE, "241.0.0.1", "11.0.0.9"),
        (Announce.ROUTE, ONE, "241.0.0.1", "11.0.0.9"),
        (Announce.ADDRESS, SIX, "fd77::1", "fd01::9"),
    ],
)


def give_source(vips: VIPAddresses, vip: str, *networks: str, beside: tuple[str, ...] = ()) -> None:
    vips.announce([vip, *beside])
    vips.route_clients(Needs(frozenset({vip, *beside}), hashed=frozenset({vip}), source_networks=networks))


@WITH_SOURCES
def test_a_replaced_source_stays_until_the_last_vip_goes(vips: VIPAddresses, vip: str, first: str, second: str) -> None:
    for networks, source in ([first], first), ([second], second), ([first, second], second), ([], vip):
        give_source(vips, vip, *networks)
        vips.close()  # as at a restart
        assert f"src {source} " in shown(vip)
        assert (vips.present(), routed(vip), routed(first)) == ({vip}, "local", "local")
    vips.withdraw([vip])
    vips.route_clients(Needs(frozenset()))
    assert "local" not in {routed(vip), routed(first), routed(second)}


@WITH_SOURCES
def test_a_source_makes_way_for_a_vip(vips: VIPAddresses, vip: str, first: str, second: str) -> None:
    give_source(vips, vip, first)
    give_source(vips, vip, first, second, beside=(first,))
    assert vips.client_sources() == {vip: second}
    assert vips.present() == {vip, first}


@WITH_SOURCES
def test_a_source_hides_no_machine_that_a_route_leads_to(vips: VIPAddresses, vip: str, first: str, second: str) -> None:
    default = "::/0" if ":" in vip else "0.0.0.0/0"
    ip("link add lan type bridge", "link set lan up", f"route add {default} dev lan", f"route add {second} dev lan")
    give_source(vips, vip, second)
    assert vips.client_sources() == {}
    give_source(vips, vip, first)
    assert vips.client_sources() == {vip: first}
