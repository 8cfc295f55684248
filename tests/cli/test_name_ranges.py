"""Which addresses names get when nobody has chosen a range, and what happens when they move."""

from ipaddress import ip_address, ip_network

import pytest

from pyminuteman.cli.setup.choices import VIP_RANGES, settings_of_range
from pyminuteman.config.description import describe
from pyminuteman.config.document import read_config
from pyminuteman.ipvs import ServiceKey
from pyminuteman.node.token import Token, shared_settings
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.model import VIP, Backend, VIPName
from pyminuteman.vips.naming.allocation import IPV4_RANGE, MESOS_RANGE
from pyminuteman.vips.table.desired import DesiredTable
from tests.controller.kernel_rig import reconciling
from tests.support.cli.vip_files import Vips
from tests.support.virtual_time import on_virtual_clock

OLD, NEW = (addresses.address(addresses.home("web.minuteman")) for addresses in (MESOS_RANGE, IPV4_RANGE))
DEFAULT = "198.19.0.1-198.19.255.255"


def config_of(**sections):
    return read_config({"cluster": {"insecure": True}, **sections})


def test_the_default_is_the_range_of_init_and_fixed_addresses_may_still_be_in_the_old_one():
    config = config_of()
    of_init = settings_of_range(VIP_RANGES[0])
    assert of_init.keys() == {"ipvs.managed"}
    assert describe(config)["names"]["ipv4_range"] == DEFAULT
    assert config_of(ipvs={"managed": of_init["ipvs.managed"]}).names.ipv4_range == IPV4_RANGE
    assert config.ipvs.managed == ("198.19.0.0/16", "11.0.0.0/8", "fd01:c::/64")
    assert ip_address(NEW) in ip_network("198.19.0.0/16")
    assert not any(ip_address(addresses.address(0)).is_global for addresses in config.names.ranges)


def test_a_range_that_is_set_manages_no_further_network():
    assert ServiceKey.tcp(OLD, 80) not in config_of(names={"ipv4_range": DEFAULT}).ipvs.services


@pytest.mark.parametrize(
    ("managed", "wanted"),
    [
        (["11.0.0.0/8"], MESOS_RANGE),
        (["11.0.0.0/8", "198.19.0.0/24"], MESOS_RANGE),
        (["11.0.0.0/8", "198.18.0.0/15"], IPV4_RANGE),
        (["10.9.0.0/16", "fd00::/8"], IPV4_RANGE),
    ],
)
def test_names_stay_in_the_old_network_if_only_that_is_managed(managed, wanted):
    assert config_of(ipvs={"managed": managed}).names.ipv4_range == wanted


def test_a_new_node_keeps_the_default_networks_although_a_token_of_0_11_0_names_the_default_range():
    assert shared_settings(config_of()) == {}
    assert Token((), (), {"names.ipv4_range": DEFAULT}, has_docker=False).needed_settings == {}
    for other in (shared_settings(config_of(names={"ipv4_range": ""})), settings_of_range(VIP_RANGES[1])):
        assert "names.ipv4_range" in Token((), (), other, has_docker=False).needed_settings


@pytest.mark.parametrize(
    ("words", "address"),
    [
        ((), NEW),
        (("--scope", "everything"), NEW),
        (("--scope", "11.0.0.0/8", "--scope", "198.19.0.0/16"), NEW),
        (("--scope", "11.0.0.0/8", "--scope", "fwmark:7"), OLD),
    ],
)
def test_vips_apply_gives_a_name_an_address_within_its_scope(cli, words, address):
    Vips(cli)("apply", *words, web='[[vip]]\nname = "web"\nport = 80\nbackend = ["10.0.0.5:80"]\n')
    assert cli.rules == [f"-A -t {address}:80 -s wlc", f"-a -t {address}:80 -r 10.0.0.5:80 -m -w 1"]


@on_virtual_clock
async def test_the_move_of_a_name_is_not_held_back_but_its_loss_is():
    web, api = (VIP.tcp(VIPName(label, "minuteman"), 80, [Backend("10.0.0.5", 80)]) for label in ("web", "api"))
    async with reconciling(max_loss_percent=10, drain_seconds=0) as rig:
        rig.desired = DesiredTable(book=AddressBook([MESOS_RANGE]))
        await rig.apply(web, api)
        rig.desired = DesiredTable()
        await rig.apply(web, api)
        assert rig.reconciler.status.held is None
        assert rig.kernel.weights(ServiceKey.tcp(OLD, 80)) is None
        await rig.apply(api)
        assert rig.reconciler.status.held is not None


@on_virtual_clock
async def test_a_source_that_was_never_read_does_not_keep_the_old_service_of_a_name():
    web = VIP.tcp(VIPName("web", "minuteman"), 80, [Backend("10.0.0.5", 80)])
    async with reconciling(drain_seconds=0) as rig:
        rig.desired = DesiredTable(book=AddressBook([MESOS_RANGE]))
        await rig.apply(web)
        rig.reconciler._kernel._drains.clear()  # as after a restart
        rig.desired = DesiredTable()
        rig.desired.set_unknown([None])
        await rig.apply(web)
        assert rig.kernel.weights(ServiceKey.tcp(OLD, 80)) is None
