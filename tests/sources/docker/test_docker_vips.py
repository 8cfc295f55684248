"""What the engine's JSON and the labels of containers come to."""

import contextlib
import json
from collections.abc import Mapping
from dataclasses import replace
from math import inf
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.checks.targets import default_target
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.targets import Forbidden
from pyminuteman.ipvs.service import Protocol
from pyminuteman.sources.base import SourceError, SourceState
from pyminuteman.sources.docker import containers
from pyminuteman.sources.docker.containers import (
    Binding,
    Container,
    Containers,
    Event,
    Phase,
    bridge_subnets,
    common_version,
    network_drivers,
    read_container,
    read_event,
    signal_number,
    with_gateway_bridge,
)
from pyminuteman.sources.docker.labels import has_claims
from pyminuteman.sources.docker.vips import ContainerVIPs, HostNetwork
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import ContainerKey
from tests.support.sources.docker_containers import DRIVERS, EVERY, HERE, VIP, answer, container, reasons, state_of


def shown(state: SourceState) -> dict[str, list[str]]:
    return {
        str(vip.key): [
            f"{backend.key}*{backend.weight}" + (f" here {backend.local}" if backend.local else "") for backend in vip.backends
        ]
        for vip in state.vips
    }


PUBLISHED = "10.0.0.5:8080*1 here 172.17.0.2:80"
HOST_NETWORK: dict[str, Any] = {"mode": "host", "published": {}, "networks": {"host": {"NetworkID": "n9", "IPAddress": ""}}}
MACVLAN: dict[str, Any] = {"mode": "lan", "published": {}, "networks": {"lan": {"NetworkID": "n1", "IPAddress": "10.0.0.77"}}}


@pytest.mark.parametrize(
    ("labels", "options", "expected"),
    [
        (VIP, {}, {"tcp://11.0.0.1:80": [PUBLISHED]}),
        ({"Minuteman.VIP": " tcp://11.0.0.1:80 "}, {}, {"tcp://11.0.0.1:80": [PUBLISHED]}),
        ({"VIP_0": "web:80"}, {}, {"tcp://web@docker:80": [PUBLISHED]}),
        (
            {"VIP_0": "/web:80", "vip_1": "11.0.0.2:443"},
            {},
            {"tcp://11.0.0.2:443": [PUBLISHED], "tcp:///web@docker:80": [PUBLISHED]},
        ),
        ({"minuteman.vip": "tcp://web:81"}, {}, {"tcp://web@docker:81": [PUBLISHED]}),
        ({"minuteman.name": "web"}, {}, {"tcp://web@docker:80": [PUBLISHED]}),
        (VIP | {"minuteman.name": "web"}, {}, {"tcp://11.0.0.1:80": [PUBLISHED], "tcp://web@docker:80": [PUBLISHED]}),
        (VIP | {"minuteman.weight": "7"}, {}, {"tcp://11.0.0.1:80": ["10.0.0.5:8080*7 here 172.17.0.2:80"]}),
        (
            {"minuteman.a.vip": "tcp://11.0.0.1:1", "minuteman.b.vip": "tcp://11.0.0.1:2", "minuteman.b.port": "81"},
            {
                "published": {"80/tcp": [{"HostPort": "8080"}], "81/tcp": [{"HostIp": "10.0.0.6", "HostPort": "8081"}]},
                "exposed": ["9/tcp"],
            },
            {"tcp://11.0.0.1:2": ["10.0.0.6:8081*1 here 172.17.0.2:81"]},
        ),
        (VIP | {"minuteman.port": "8080"}, HOST_NETWORK, {"tcp://11.0.0.1:80": ["10.0.0.5:8080*1"]}),
        (
            VIP,
            HOST_NETWORK | {"exposed": ["80/tcp", "443/tcp", "80/sctp", "x/tcp", "80/ip"]},
            {"tcp://11.0.0.1:80": ["10.0.0.5:80*1"]},
        ),
        (
            {"minuteman.vip": "udp://dns:53", "minuteman.port": "53/UDP"},
            HOST_NETWORK,
            {"udp://dns@docker:53": ["10.0.0.5:53*1", "[fd00::5]:53*1"]},
        ),
        (
            {"VIP_0": "dns:53", "minuteman.port": "53"},
            HOST_NETWORK | {"exposed": ["53/udp"]},
            {"udp://dns@docker:53": ["10.0.0.5:53*1", "[fd00::5]:53*1"]},
        ),
        (
            {"minuteman.vip": "tcp://[fd00::1]:80", "minuteman.port": "80"},
            HOST_NETWORK,
            {"tcp://[fd00::1]:80": ["[fd00::5]:80*1"]},
        ),
        (VIP, MACVLAN | {"exposed": ["80/tcp"]}, {"tcp://11.0.0.1:80": ["10.0.0.77:80*1"]}),
        (
            {"minuteman.vip": "tcp://[fd00::1]:80"},
            {
                "published": {
                    "80/tcp": [{"HostIp": EVERY, "HostPort": "1"}, {"HostIp": "::", "HostPort": "2"}, {"HostPort": "x"}]
                }
            },
            {"tcp://[fd00::1]:80": ["[fd00::5]:2*1"]},
        ),
        (VIP, {"state": {"Status": "exited"}, "published": {}, "exposed": ["80/tcp"]}, {"tcp://11.0.0.1:80": []}),
        (VIP, {"state": {"Status": "exited"}, "published": {}}, {"tcp://11.0.0.1:80": []}),
        ({"minuteman.name": "web"}, {"state": {"Status": "exited"}, "published": {}}, {}),
        ({"minuteman.vip": "nonsense"}, {"state": {"Status": "exited"}}, {}),
        (VIP, {"state": {"Status": "paused"}}, {"tcp://11.0.0.1:80": ["10.0.0.5:8080*0 here 172.17.0.2:80"]}),
        (VIP, {"state": {"Health": {"Status": "unhealthy"}}}, {"tcp://11.0.0.1:80": ["10.0.0.5:8080*0 here 172.17.0.2:80"]}),
        (VIP, {"state": {"Health": {"Status": "starting"}}}, {"tcp://11.0.0.1:80": ["10.0.0.5:8080*0 here 172.17.0.2:80"]}),
        (VIP, {"state": {"Health": {"Status": "healthy"}}}, {"tcp://11.0.0.1:80": [PUBLISHED]}),
    ],
)
def test_containers_become_backends(labels: dict[str, str], options: dict[str, Any], expected: dict[str, list[str]]) -> None:
    state = state_of(container(labels=labels, **options))
    assert (shown(state), "minuteman.a.port" in reasons(state)) == (expected, "minuteman.a.vip" in labels)


@pytest.mark.parametrize(
    ("labels", "options", "said"),
    [
        (VIP, {"published": {}, "exposed": ["80/tcp"]},
         "minuteman.port: other hosts cannot reach 172.17.0.2:80: publish the port (docker run -p 80/tcp)"),
        (VIP, {"published": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "80"}]}}, "publish the port"),
        (VIP, {"published": {}},
         "minuteman.port: no suitable port is published: publish the server's port, as in docker run -p 80"),
        ({"minuteman.vip": "udp://11.0.0.1:53"}, {}, "as in docker run -p 53/udp"),
        ({"VIP_0": "web:80"}, {"published": {}}, "no suitable port is published"),
        (VIP, HOST_NETWORK, "minuteman.port: no suitable port is known: set this label to the server's port, as in 80"),
        (VIP, MACVLAN, "no suitable port is known"),
        (VIP, {"published": {}, "exposed": ["1/tcp", "2/tcp"]},
         "minuteman.port: it has ports 1, 2: set this label to one of them"),
        (VIP | {"minuteman.port": "web"}, {}, "'web' is not a container port, such as 80 or 53/udp"),
        (VIP | {"minuteman.port": "80/ip"}, {}, "'80/ip' is not a container port"),
        (VIP | {"minuteman.port": "80/udp"}, {}, "80/udp needs a udp VIP"),
        (VIP | {"minuteman.port": "80"}, {"mode": "container:0123456789abcdef"},
         "network of container 0123456789ab: put the labels on that container"),
        (VIP | {"minuteman.port": "80"}, {"mode": "none", "networks": {}, "published": {}}, "the container has no network"),
        ({"minuteman.vip": "tcp://[fd00::1]:80"}, {}, "needs an IPv6 address, but the container is only reachable at 10.0.0.5"),
        (VIP | {"minuteman.weight": "much"}, {}, "container web: "),
        (VIP | {"minuteman.drain": "soon"}, {}, "minuteman.drain: "),
        ({"minuteman.port": "80"}, {}, "minuteman.port: it belongs to no VIP: add minuteman.vip=tcp://ADDRESS:PORT"),
        (VIP | {"minuteman.colour": "red"}, {},
         "minuteman.colour: there is no such label; valid labels are minuteman.vip, minuteman.name"),
        ({"minuteman.vip": "tcp://11.0.0.1"}, {}, "until it is fixed, no VIP that it may refer to is removed"),
        ({"minuteman.name": "11.0.0.1:80"}, {}, "minuteman.name: "),
        ({"VIP_0": "tcp://web:80"}, {}, "VIP_0: 'tcp://web:80' has a scheme"),
    ],
)  # fmt: skip
def test_container_problems_suggest_a_fix(labels: dict[str, str], options: dict[str, Any], said: str) -> None:
    assert said in reasons(state_of(container(labels=labels, **options)))


NETWORKS = [
    {"Id": "n0", "Driver": "bridge", "IPAM": {"Config": [{"Subnet": "172.17.0.0/16"}, {"Subnet": "odd"}]}},
    {"Id": "lan", "Driver": "bridge", "IPAM": {"Config": [{"Subnet": "10.0.0.0/24"}]}},
    {"Id": "back", "Driver": "bridge", "Internal": True},
    {"Id": "open", "Driver": "bridge", "Options": {"com.docker.network.bridge.gateway_mode_ipv4": "routed"}},
    {"Id": "mesh", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.8.0.0/24"}]}},
    {"Id": "gw", "Driver": "bridge"},
]
ENGINE = HostNetwork(("10.0.0.5",), network_drivers(NETWORKS), subnets=bridge_subnets(NETWORKS))


def on(**addresses: str) -> dict[str, Any]:
    return {name: {"NetworkID": name, "IPAddress": address} for name, address in addresses.items()}


def backends_of(one: Container, surroundings: HostNetwork = ENGINE) -> list[str]:
    return shown(state_of(one, surroundings=surroundings))["tcp://11.0.0.1:80"]


def test_the_shortcut_leads_only_to_a_bridge_that_published_ports_lead_to() -> None:
    assert backends_of(container(networks=on(back="172.30.0.2", mesh="10.8.0.3", n0="172.17.0.2"))) == [PUBLISHED]
    task = container(networks=on(mesh="10.8.0.3"))
    assert backends_of(task) == ["10.0.0.5:8080*1"]
    task = with_gateway_bridge(
        task, {"Id": "gw", "Containers": {"id-web": {"IPv4Address": "172.19.0.3/16", "IPv6Address": ""}}}
    )
    assert backends_of(task) == ["10.0.0.5:8080*1 here 172.19.0.3:80"]
    for only_here in (False, True):
        assert backends_of(container(), replace(ENGINE, is_rootless=True, only_here=only_here)) == ["10.0.0.5:8080*1"]


def test_a_container_on_a_routed_bridge_is_reached_at_its_own_address() -> None:
    routed = container(networks=on(open="10.7.0.2"), published={"80/tcp": [{"HostIp": EVERY, "HostPort": ""}]})
    assert backends_of(routed) == ["10.7.0.2:80*1"]


def test_a_member_of_a_pod_has_the_ports_of_the_pod() -> None:
    podman = replace(ENGINE, is_podman=containers.is_podman({"Components": [{"Name": "Podman Engine"}]}))
    assert backends_of(container(mode="container:infra"), podman) == [PUBLISHED]


@pytest.mark.parametrize(("address", "said"), [("172.17.0.1", "on a bridge of the engine"), ("127.0.0.1", "on loopback")])
def test_a_port_that_only_this_host_reaches_is_not_given_out(address: str, said: str) -> None:
    state = state_of(container(published={"80/tcp": [{"HostIp": address, "HostPort": "8080"}]}), surroundings=ENGINE)
    assert (state.vips, f"{address}:8080, which is {said}" in reasons(state)) == ((), True)


def test_the_address_of_the_host_is_given_out_although_a_bridge_has_it() -> None:
    assert backends_of(container(published={"80/tcp": [{"HostIp": "10.0.0.5", "HostPort": "8080"}]})) == [PUBLISHED]


@pytest.mark.parametrize(
    ("is_rootless", "ports", "places"),
    [
        (False, {}, ["172.17.0.2:9000", "172.17.0.2:9000"]),
        (True, {}, [None, None]),
        (True, {"9000/udp": [{"HostPort": "9000"}]}, [None, None]),
        (True, {"9000/tcp": [{"HostPort": "9000"}]}, ["10.0.0.5:9000", "[fd00::5]:9000"]),
    ],
)
def test_the_port_of_a_default_check_is_the_containers(is_rootless: bool, ports: dict[str, Any], places: list[Any]) -> None:
    web = container(labels={"minuteman.vip": "tcp://web:80"}, published={"80/tcp": [{"HostPort": "8080"}], **ports})
    (vip,) = state_of(web, surroundings=replace(HERE, is_rootless=is_rootless)).vips
    health = SourceHealthConfig(check=HealthCheck("tcp", port=9000))
    checks = [default_target(health, backend, HERE.hosts).check for backend in vip.backends]
    assert [None if isinstance(check, Forbidden) else str(check.place) for check in checks] == places


def test_a_rootless_container_must_publish_the_port_of_its_check() -> None:
    labels, rootless = VIP | {"minuteman.check": '{ kind = "tcp", port = 9000 }'}, replace(ENGINE, is_rootless=True)
    assert "-p 9000:9000" in reasons(state_of(container(labels=labels), surroundings=rootless))
    both = {"80/tcp": [{"HostPort": "8080"}], "9000/tcp": [{"HostPort": "9000"}]}
    assert not reasons(state_of(container(labels=labels, published=both), surroundings=rootless))


@pytest.mark.parametrize(
    "labels",
    [
        VIP | {"com.docker.compose.oneoff": "True"},
        {"vips_version": "8.15", "viper": "https://example.org"},
        {"minuteman.name": "", "minuteman.port": "80"},
        {"minuteman.vip": " ", "VIP_0": ""},
        {"minuteman.port": "", "minuteman.colour": ""},
    ],
)
def test_labels_that_claim_nothing_are_ignored_quietly(labels: dict[str, str]) -> None:
    assert state_of(*filter(None, [read_container(answer(labels=labels))])) == SourceState()


def test_a_valid_vip_counts_under_any_key_that_begins_with_vip() -> None:
    assert shown(state_of(container(labels={"vipweb": "web:80"}))) == {"tcp://web@docker:80": [PUBLISHED]}


def test_without_the_address_of_the_host_it_is_asked_for() -> None:
    nowhere = HostNetwork((), DRIVERS)
    for described in (container(), container(labels=VIP | {"minuteman.port": "80"}, **HOST_NETWORK)):
        assert "add the option agent=ADDRESS to this source" in reasons(state_of(described, surroundings=nowhere))
    only_ipv6 = container(published={"80/tcp": [{"HostIp": "::", "HostPort": "2"}]})
    assert "agent=ADDRESS" in reasons(state_of(only_ipv6, surroundings=HostNetwork(("10.0.0.5",), DRIVERS)))
    bound = container(published={"80/tcp": [{"HostIp": "10.0.0.6", "HostPort": "2"}]})
    (backend,) = state_of(bound, surroundings=nowhere).vips[0].backends
    assert (str(backend.key), backend.agent) == ("10.0.0.6:2", "10.0.0.6")
    (backend,) = state_of(container(exposed=["80/tcp"], **MACVLAN), surroundings=nowhere).vips[0].backends
    assert backend.agent == ""


def test_clients_on_this_host_need_no_published_port() -> None:
    here = HostNetwork(("10.0.0.5",), DRIVERS, only_here=True)
    unpublished = container("a", published={}, exposed=["80/tcp"])
    assert shown(state_of(unpublished, surroundings=here)) == {"tcp://11.0.0.1:80": ["172.17.0.2:80*1"]}
    assert shown(state_of(container(), surroundings=here)) == {"tcp://11.0.0.1:80": ["172.17.0.2:80*1"]}


def test_containers_with_one_vip_are_its_backends_and_the_first_has_a_say_in_its_settings() -> None:
    def at(name: str, port: str, **labels: str) -> Container:
        return container(
            name,
            VIP | {f"minuteman.{word}": value for word, value in labels.items()},
            published={"80/tcp": [{"HostPort": port}]},
        )

    state = state_of(at("c", "3", scheduler="mh"), at("a", "1", scheduler="rr"), at("b", "2", scheduler="rr", drain="30"))
    (vip,) = state.vips
    assert [backend.port for backend in vip.backends] == [1, 2, 3]
    assert (vip.settings.scheduler, vip.settings.drain_seconds) == ("rr", 30)
    assert reasons(state) == (
        "container c: minuteman.scheduler: 'mh' is ignored for tcp://11.0.0.1:80: "
        "using 'rr' from container a: minuteman.scheduler"
    )


def test_settings_of_running_containers_override_stopped_ones() -> None:
    ended = container("a", VIP | {"minuteman.drain": "soon"}, state={"Status": "exited"})
    state = state_of(ended, container("b", VIP | {"minuteman.scheduler": "rr"}))
    assert (state.vips[0].settings.scheduler, state.problems) == ("rr", ())


@pytest.mark.parametrize(
    ("state", "halted"), [({}, False), ({"Status": "paused"}, True), ({"Health": {"Status": "unhealthy"}}, False)]
)
def test_a_paused_container_is_marked_halted(state: dict[str, Any], halted: bool) -> None:
    (backend,) = state_of(container(state=state)).vips[0].backends
    assert backend.is_halted is halted


def test_of_two_at_one_place_the_one_that_takes_connections_counts() -> None:
    paused = container("a", state={"Status": "paused"})
    assert shown(state_of(paused, container("b")))["tcp://11.0.0.1:80"] == [PUBLISHED]
    assert shown(state_of(container("a"), container("b", state={"Status": "paused"})))["tcp://11.0.0.1:80"] == [PUBLISHED]


def test_a_setting_that_is_wrong_leaves_the_vip_as_it_was() -> None:
    vips = ContainerVIPs()
    wrong = container(labels=VIP | {"minuteman.drain": "soon"})
    state = vips.state([wrong], HERE)
    assert (state.vips, {str(key) for key in state.unknown}) == ((), {"tcp://11.0.0.1:80"})
    vips.state([container(labels=VIP | {"minuteman.drain": "30"})], HERE)
    state = vips.state([wrong], HERE)
    assert state.vips[0].settings.drain_seconds == 30
    assert shown(state) == {"tcp://11.0.0.1:80": [PUBLISHED]}
    assert "the settings of tcp://11.0.0.1:80 stay as they were" in reasons(state)


@pytest.mark.parametrize(
    ("good", "bad"),
    [
        (VIP, {"minuteman.vip": "11.0.0.1"}),
        ({"VIP_0": "web:80"}, {"VIP_0": "web"}),
        ({"minuteman.name": "w"}, {"minuteman.name": "w:80"}),
    ],
)
def test_a_vip_label_that_is_wrong_means_what_it_did_in_the_container_of_that_name(
    good: dict[str, str], bad: dict[str, str]
) -> None:
    vips = ContainerVIPs()
    first = vips.state([container(labels=good)], HERE)
    assert vips.state([], HERE).vips == (), "removed, before the next one is made"
    second = vips.state([container(labels=bad)], HERE)
    assert (second.vips, second.unknown) == (first.vips, frozenset())
    assert len(second.problems) == 1
    assert state_of(container(labels=bad)).unknown == {None}


def test_a_vip_that_cannot_be_at_all_is_left_as_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> Any:
        raise SourceError("too many")

    monkeypatch.setattr("pyminuteman.sources.docker.vips.parse_vip_with", refuse)
    state = state_of(container())
    assert (state.vips, len(state.unknown), reasons(state)) == ((), 1, "tcp://11.0.0.1:80: too many")


KEYS = st.sampled_from(
    ["minuteman.vip", "minuteman.name", "minuteman.port", "minuteman.weight", "minuteman.drain", "minuteman.a.vip", "VIP_0"]
)
VALUES = st.sampled_from(["tcp://11.0.0.1:80", "tcp://web:80", "web:80", "80", "53/udp", "web"]) | st.text(max_size=100)


@given(st.lists(st.dictionaries(KEYS | st.builds("minuteman.{}".format, st.text()), VALUES), max_size=3))
def test_arbitrary_labels_give_a_state_with_printable_problems(found: list[dict[str, str]]) -> None:
    state = state_of(*(container(f"c{at}", labels) for at, labels in enumerate(found) if has_claims(labels.items())))
    assert all(str(problem).isprintable() and len(str(problem)) < 1000 for problem in state.problems)
    assert not state.unknown & {vip.key for vip in state.vips}


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=5,
)


@given(st.dictionaries(st.sampled_from(["State", "HostConfig", "NetworkSettings", "Name"]), JSON), st.data())
def test_whatever_the_engine_says_is_read_or_refused(odd: dict[str, Any], data: st.DataObject) -> None:
    said = answer()
    for part in ("State", "Config", "HostConfig", "NetworkSettings"):
        said[part] |= data.draw(st.dictionaries(st.sampled_from(sorted(said[part])), JSON, max_size=2))
    with contextlib.suppress(SourceError):
        found = read_container(said | odd)
        if found is not None:
            state_of(found)


def test_an_uninspected_container_removes_no_vip() -> None:
    unread = Container("x", "x", (("minuteman.vip", "tcp://11.0.0.1:80"), ("VIP_0", "web:80")))
    assert {str(key) for key in state_of(unread).unknown} == {"tcp://11.0.0.1:80", "None"}


# -- the engine's answers ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("said", "expected"),
    [
        ({"ApiVersion": "1.41", "MinAPIVersion": "1.12"}, "1.41"),
        ({"ApiVersion": "1.24"}, "1.24"),
        ({"ApiVersion": "1.99", "MinAPIVersion": "1.44"}, "1.56"),
        ({"ApiVersion": "1.99", "MinAPIVersion": "1.90"},
         "the engine supports API versions 1.90 to 1.99, but pyminuteman supports 1.24 to 1.56"),
        ({"ApiVersion": "1.18", "MinAPIVersion": "1.12"}, "the engine supports API versions 1.12 to 1.18"),
        ({"ApiVersion": "new"}, "this is not a container engine"),
        ([], "this is not a container engine"),
    ],
)  # fmt: skip
def test_the_newest_version_that_both_know(said: object, expected: str) -> None:
    try:
        found = common_version(said)
    except SourceError as error:
        found = str(error)
    assert found.startswith(expected)


def test_a_malformed_response_is_an_error_not_an_empty_list() -> None:
    for read in (network_drivers, read_container, Containers().listed):
        with pytest.raises(SourceError):
            read({"message": "page not found"})
    assert network_drivers([{"Name": "lan", "Id": "n1", "Driver": "macvlan"}]) == {"lan": "macvlan", "n1": "macvlan"}


def test_a_container_that_asks_for_nothing_or_was_never_started_is_none() -> None:
    assert read_container(answer(labels={"vip.customer": "acme", "com.example": "x"})) is None
    assert read_container(answer(state={"StartedAt": "0001-01-01T00:00:00Z"})) is None
    assert container(state={"StartedAt": "soon"}).started_at == 0


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("SIGTERM", 15),
        ("quit", 3),
        ("9", 9),
        ("SIGRTMIN+3", 37),
        ("RTMAX-1", 63),
        ("SIGNONE", None),
        ("RTMIN+x", None),
        (None, None),
    ],
)
def test_signal_names_are_parsed(text: object, number: int | None) -> None:
    assert signal_number(text) == number


AT = 1_798_061_698


def line(kind: str, action: str, **attributes: str) -> bytes:
    return json.dumps(
        {"Type": kind, "Action": action, "Actor": {"ID": "c", "Attributes": attributes}, "timeNano": AT * 10**9}
    ).encode()


def test_engine_events_are_parsed() -> None:
    assert read_event(line("container", "kill", signal="15")) == Event("c", "kill", AT, 15)
    assert read_event(line("container", "health_status: healthy")) == Event("c", "health_status", AT)
    assert read_event(line("network", "connect", container="d")) == Event("d", "connect", AT)
    assert read_event(line("network", "connect", network="shop")) == Event("c", "connect", AT), "as Podman says it"
    assert read_event(line("network", "create")) is None
    assert read_event(line("image", "pull")) is None
    assert read_event(b'{"Type": "container", "Action": "start", "Actor": {"ID": "c"}, "time": 7}') == Event("c", "start", 7)
    for wrong in (b"{", b"[]", b"{}", b"[" * 100_000):
        with pytest.raises(SourceError):
            read_event(wrong)


# -- what is known -----------------------------------------------------------------------------------------------------


def row(name: str, state: str = "running", labels: Mapping[str, str] = VIP) -> dict[str, Any]:
    return {"Id": f"id-{name}", "Names": [f"/{name}"], "State": state, "Labels": dict(labels)}


def phases(known: Containers) -> list[Phase]:
    return [state.phase for state in known]


def test_the_first_event_of_a_stop_counts_whatever_an_older_answer_says() -> None:
    known = Containers()
    assert known.listed([row("web"), row("other", labels={}), row("new", "created"), {"Id": "y", "Labels": VIP}]) == [
        "id-web",
        "y",
    ]
    known.take("y", None)
    assert phases(known) == [Phase.UNREAD]
    running = container(state={"StartedAt": "1970-01-01T00:01:40Z"}, stop_signal="SIGQUIT")
    known.take("id-web", running)
    assert known.apply(Event("id-web", "exec_start", 101)) == (False, False)
    assert known.apply(Event("id-web", "kill", 101, 1)) == (False, False), "HUP ends nobody"
    assert known.apply(Event("id-web", "kill", 101, 15)) == (False, False), "it is ended by QUIT"
    assert phases(known) == [Phase.RUNNING]
    assert known.apply(Event("id-web", "kill", 102, 3)) == (True, False)
    known.take("id-web", running)
    assert phases(known) == [Phase.STOPPING]
    assert known.apply(Event("id-web", "die", 103)) == (True, True)
    known.take("id-web", container(state={"StartedAt": "1970-01-01T00:01:44Z"}))
    assert phases(known) == [Phase.RUNNING], "it was started again"
    assert known.listed([row("web")]) == ["id-web"]
    known.take("id-web", None)
    assert len(known) == 0


def test_a_stopped_container_is_leaving_for_a_while_but_a_lost_one_is_not() -> None:
    ended = container(state={"Status": "exited"})
    for seen, expected in ((ended, [Phase.ENDED, Phase.STOPPING]), (None, [Phase.STOPPING])):
        known = Containers()
        known.apply(Event("id-web", "start", 1))
        assert known.take("id-web", container()) is None
        known.apply(Event("id-web", "die", 2e9))
        leaving = known.take("id-web", seen)
        assert (phases(known), known.take("id-web", seen)) == (expected, None)
        assert leaving is not None
        known.forget(leaving)
        known.forget(leaving)
        assert phases(known) == expected[:-1]
    known.take("id-web", container())
    assert known.take("id-web", None) is None, "nobody has stopped it"
    assert phases(known) == []


def test_a_container_that_outlives_its_signal_returns_unless_more_has_happened() -> None:
    known = Containers()
    known.take("id-web", container())
    known.apply(Event("id-web", "kill", 2e9, 2))
    assert (phases(known), known.signalled()) == ([Phase.STOPPING], {("id-web", 2e9): 10})
    known.outlived("id-web", 2e9)
    assert (phases(known), known.signalled()) == ([Phase.RUNNING], {})
    known.apply(Event("id-web", "kill", 3e9, 15))
    known.apply(Event("id-web", "kill", 4e9, 9))
    known.outlived("id-web", 3e9)
    assert phases(known) == [Phase.STOPPING]


@pytest.mark.parametrize(("timeout", "seconds"), [(None, 10), (1, 10), (90, 90), (-1, inf)])
def test_the_stop_timeout_is_read(timeout: int | None, seconds: float) -> None:
    said = answer()
    said["Config"]["StopTimeout"] = timeout
    assert read_container(said) == replace(container(), stop_seconds=seconds)


def test_a_container_that_podman_restores_runs_again() -> None:
    known = Containers()
    known.take("id-web", container())
    known.apply(Event("id-web", "died", 2e9))
    assert known.apply(Event("id-web", "restore", 3e9)) == (False, True)
    known.take("id-web", container())
    assert phases(known) == [Phase.RUNNING]


def test_a_restarted_container_is_not_leaving() -> None:
    known = Containers()
    known.take("id-web", container())
    known.apply(Event("id-web", "die", 2e9))
    leaving = known.take("id-web", container(state={"Status": "exited"}))
    known.take("id-web", container(state={"StartedAt": "2066-01-01T00:00:00Z"}))
    assert phases(known) == [Phase.RUNNING]
    assert leaving is not None
    known.forget(leaving)
    assert phases(known) == [Phase.RUNNING]


def test_a_container_that_is_new_is_looked_at_when_it_starts() -> None:
    known = Containers()
    assert known.apply(Event("id-web", "create")) == (False, False)
    assert known.apply(Event("id-web", "start", 1)) == (False, True)
    assert known.apply(Event("id-web", "kill", 2e9, 15)) == (True, False), "before it was seen"
    known.take("id-web", container())
    assert phases(known) == [Phase.STOPPING]


def test_a_container_that_started_while_a_list_was_made_is_not_lost() -> None:
    known = Containers()
    known.expect_list()
    for name in ("seen", "awaited"):
        assert known.apply(Event(f"id-{name}", "start", 1)) == (False, True)
    known.take("id-seen", container("seen"))
    assert known.listed([row("web")]) == ["id-seen", "id-web"]
    assert known.apply(Event("id-awaited", "kill", 2e9, 15)) == (True, False)
    known.take("id-awaited", container("awaited"))
    assert phases(known) == [Phase.RUNNING, Phase.UNREAD, Phase.STOPPING]
    assert known.listed([row("web")]) == ["id-web"], "the next list has them, or they are gone"


def test_unknown_health_changes_nothing() -> None:
    known = Containers()
    for status, started, health in (
        ("starting", 1, Verdict.UNKNOWN),
        ("healthy", 1, Verdict.GOOD),
        ("starting", 1, Verdict.GOOD),
        ("unhealthy", 1, Verdict.BAD),
        ("starting", 1, Verdict.BAD),
        ("starting", 2, Verdict.UNKNOWN),
    ):
        known.take("id-web", container(state={"StartedAt": f"2026-01-0{started}T00:00:00Z", "Health": {"Status": status}}))
        assert [state.health for state in known] == [health]


@pytest.mark.parametrize(
    ("check", "age", "health"),
    [
        ({}, 89, Verdict.UNKNOWN),
        ({}, 91, Verdict.BAD),
        ({"StartPeriod": 600e9, "Interval": 5e9, "Retries": 2}, 609, Verdict.UNKNOWN),
        ({"StartPeriod": 600e9, "Interval": 5e9, "Retries": 2}, 611, Verdict.BAD),
    ],
)
def test_a_container_that_is_too_old_to_be_starting_is_a_last_resort(check: dict, age: int, health: Verdict) -> None:
    inspected = answer(state={"Health": {"Status": "starting"}})
    inspected["Config"]["Healthcheck"] = check
    known, found = Containers(), read_container(inspected)
    for _ in range(2):
        known.take("id-web", found, found.started_at + age)
    assert [(state.health, state.has_never_passed) for state in known] == [(health, False)]


def test_more_containers_than_are_kept_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(containers, "CONTAINERS_MAX", 2)
    known = Containers()
    assert known.listed([row("c"), row("b"), row("a")]) == ["id-a", "id-b"]
    assert known.left_out == 1
    known.take("id-d", container("d"))
    assert (len(known), known.left_out) == (2, 2)


def test_bindings_are_in_the_order_of_their_addresses() -> None:
    published = {"80/tcp": [{"HostIp": EVERY, "HostPort": "8080"}, {"HostIp": EVERY, "HostPort": "80"}], "81/tcp": None}
    assert container(published=published).ports == {
        (Protocol.TCP, 80): (Binding(EVERY, 80), Binding(EVERY, 8080)),
        (Protocol.TCP, 81): (),
    }


def test_only_the_subnets_of_bridges_are_private_to_a_host() -> None:
    def network(name: str, driver: str, subnet: str, **more: object) -> dict[str, object]:
        return {"Name": name, "Id": name, "Driver": driver, "IPAM": {"Config": [{"Subnet": subnet}]}, **more}

    answer = [
        network("bridge", "bridge", "172.17.0.0/16"),
        network("backstage", "bridge", "172.18.0.0/16", Internal=True),
        network("odd", "bridge", "no subnet"),
        network("routed", "bridge", "10.7.0.0/24", Options={"com.docker.network.bridge.gateway_mode_ipv4": "routed"}),
        network("lan", "macvlan", "10.0.0.0/24"),
    ]
    assert [str(subnet) for subnet in bridge_subnets(answer)] == ["172.17.0.0/16", "172.18.0.0/16"]


def test_a_node_gets_an_unhealthy_container_as_a_last_resort() -> None:
    vips = ContainerVIPs()
    vips.lists_unhealthy = True
    for status, expected in (("unhealthy", (1, True, True)), ("starting", (0, False, False))):
        (backend,) = vips.state([container(state={"Health": {"Status": status}})], HERE).vips[0].backends
        assert (backend.weight, backend.is_halted, backend.backup) == expected


@pytest.mark.parametrize("published", [{}, {"80/tcp": None}])
def test_an_internal_network_is_named_as_the_cause(published: dict[str, Any]) -> None:
    drivers = network_drivers([{"Id": "n0", "Name": "back", "Driver": "bridge", "Internal": True}])
    state = ContainerVIPs().state([container(published=published)], HostNetwork(("10.0.0.5",), drivers))
    assert "only on an internal network" in reasons(state)


def test_a_bridge_without_an_address_of_the_host_is_closed_and_not_internal() -> None:
    options = {"com.docker.network.bridge.inhibit_ipv4": "true"}
    assert network_drivers([{"Id": "n0", "Name": "back", "Driver": "bridge", "Options": options}])["back"] == "closed"


@pytest.mark.parametrize(
    ("history", "weight"),
    [
        ("starting unhealthy", 0),
        ("starting unhealthy unhealthy", 0),
        ("starting healthy unhealthy", 1),
        ("starting unhealthy healthy unhealthy", 1),
        ("healthy starting unhealthy", 1),
        ("unhealthy", 1),
    ],
)
def test_a_container_that_has_never_been_healthy_is_no_last_resort(history: str, weight: int) -> None:
    known, vips = Containers(), ContainerVIPs()
    vips.lists_unhealthy = True
    for status in history.split():
        known.take("id-web", container(state={"Health": {"Status": status}}))
    assert [backend.weight for backend in vips.state(known, HERE).vips[0].backends] == [weight]


@pytest.mark.parametrize(("failures", "health"), [(0, Verdict.UNKNOWN), (3, Verdict.BAD)])
def test_a_pause_alone_does_not_change_a_containers_health(failures, health):
    assert container(state={"Health": {"Status": "unhealthy", "FailingStreak": failures}}).health is health


@pytest.mark.parametrize("options", [{}, HOST_NETWORK | {"exposed": ["80/tcp"]}, MACVLAN | {"exposed": ["80/tcp"]}])
@pytest.mark.parametrize("host_network", [HERE, replace(HERE, only_here=True)])
def test_all_backends_of_a_container_name_it_wherever_it_is_reached(options: dict[str, Any], host_network: HostNetwork) -> None:
    blue = replace(container({"minuteman.name": "web", "minuteman.port": "80"}, **options), name="Blue_1")
    (vip,) = ContainerVIPs().state([blue], host_network).vips
    expected = ContainerKey("10.0.0.5", 80, "Blue_1"), "", False
    assert {(backend.container, backend.name, backend.is_unready) for backend in vip.backends} == {expected}


@pytest.mark.parametrize("change", [{"phase": Phase.STOPPING}, {"health": Verdict.UNKNOWN}])
def test_a_container_that_stops_or_starts_is_unready(change: dict[str, Any]) -> None:
    (vip,) = ContainerVIPs().state([replace(container(VIP), **change)], HERE).vips
    assert [backend.is_unready for backend in vip.backends] == [True]


def test_a_container_with_an_overlong_name_is_known_by_its_id() -> None:
    long = replace(container(VIP), name="x" * 300)
    (vip,) = ContainerVIPs().state([long], HERE).vips
    assert [backend.container for backend in vip.backends] == [ContainerKey("10.0.0.5", 80, long.id[:12])]


OWN_ADDRESS = {"lan": {"NetworkID": "n1", "IPAddress": "10.0.0.77", "IPAMConfig": {"IPv4Address": "10.0.0.77"}}}


@pytest.mark.parametrize(
    ("asked", "options", "is_fixed"),
    [
        ("8080", {}, True),
        ("8081", {}, False),
        ("", {}, False),
        ("0", {}, False),
        ("8080-8090", {}, False),
        (None, {}, False),
        (None, {"mode": "container:pod"}, True),
        (None, HOST_NETWORK, True),
        (None, MACVLAN, False),
        (None, MACVLAN | {"networks": OWN_ADDRESS}, True),
    ],
)
def test_a_port_is_fixed_unless_the_engine_has_chosen_it(asked, options, is_fixed) -> None:
    row = answer(exposed=["80/tcp"], **options)
    row["HostConfig"]["PortBindings"] = None if asked is None else {"80/tcp": [{"HostIp": "", "HostPort": asked}]}
    (vip,) = ContainerVIPs().state(filter(None, [read_container(row)]), replace(HERE, is_podman=True)).vips
    assert [backend.has_fixed_port for backend in vip.backends] == [is_fixed]
