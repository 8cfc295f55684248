"""Backends as strings, and lists in listen, mean what their long forms mean."""

import json

import pytest

from pyminuteman.sources import document
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.document import parse_document, parse_vip, read_document
from pyminuteman.sources.keyed import KeyedVIPs
from pyminuteman.vips.model import Backend, InvalidVIPError
from tests.support.controller.call_counts import calls_of

PORTS = ["tcp://11.0.0.1:80", "udp://11.0.0.1:53"]


def in_a_file(*backends):
    return read_document({"vip": [{"name": "web", "port": 80, "backend": list(backends)}]}, lambda _check: None)


def test_strings_and_tables_mix():
    (vip,) = in_a_file("10.0.0.5:8080", " 10.0.0.6 ", {"address": "10.0.0.7"}, "[FD00::5]:8080", "fd00::6", "[fd00::7]").vips
    expected = ["10.0.0.5:8080", "10.0.0.6:80", "10.0.0.7:80", "[fd00::5]:8080", "[fd00::6]:80", "[fd00::7]:80"]
    assert [str(backend.key) for backend in vip.backends] == expected


@pytest.mark.parametrize(
    "text",
    [
        "10.0.0.256",
        "10.0.0",
        "10.0.0.l",
        "10.O.0.5",
        "010.0.0.5",
        "0x0a000005",
        "8080",
        "fd00::g",
        "::",
        "",
        ":80",
        "a..b",
    ],
)
def test_a_mistyped_address_is_no_name(text):
    (fault,) = in_a_file(text).faults
    assert fault.place[-1] == "address"


@pytest.mark.parametrize(
    ("texts", "words"), [(["web:0"], "port"), (["web:"], "port"), (["http://web"], "write"), (["web", "WEB:80"], "twice")]
)
def test_other_mistakes_are_explained(texts, words):
    assert words in in_a_file(*texts).faults[0].reason


@pytest.mark.parametrize("name", ["web1", "Web1.Example.org.", "my_db", "10.0.0.5.example.org", "1st"])
def test_only_a_file_takes_a_name(name):
    [[named]] = in_a_file(f"{name}:81").named.values()
    assert (named.name, named.template.port) == (name.lower(), 81)
    with pytest.raises(SourceError, match="only in a VIP file"):
        parse_vip({"listen": PORTS[0], "backend": [name]}, "")
    with pytest.raises(InvalidVIPError, match="only in a VIP file"):
        Backend(name, 80)


@pytest.mark.parametrize("listen", [PORTS, [*PORTS, "tcp://11.0.0.256:80"], [*PORTS, PORTS[0]], [*PORTS, "tcp://[fd00::1]:80"]])
def test_a_list_is_one_entry_for_each_item(listen):
    entry = {"backend": ["10.0.0.5"], "scheduler": "rr"}
    short = parse_document({"vip": [entry | {"listen": listen}]}, "")
    long = parse_document({"vip": [entry | {"listen": text} for text in listen]}, "")
    assert (short.vips, short.unknown, len(short.problems)) == (long.vips, long.unknown, len(listen) - 2)
    assert [vip.backends[0].port for vip in short.vips] == [80, 53]


def test_an_empty_list_removes_nothing():
    state = parse_document({"vip": [{"listen": []}]}, "")
    assert state.unknown == {None}
    assert "empty list" in state.problems[0].reason


def test_a_key_of_a_store_may_have_a_list_and_keeps_it_after_a_mistake():
    store = KeyedVIPs()
    for backend in ("10.0.0.5", "10.0.0.256"):
        store.change({b"dns": json.dumps({"listen": PORTS, "backend": [backend]}).encode()})
        assert [str(vip.backends[0].key) for vip in store.state().vips] == ["10.0.0.5:80", "10.0.0.5:53"]
    assert len(store.state().problems) == 1


def test_the_reader_of_one_vip_drops_none():
    assert str(parse_vip({"listen": PORTS[:1]}, "").key) == PORTS[0]
    with pytest.raises(SourceError, match="several VIPs"):
        parse_vip({"listen": PORTS}, "")


def test_a_small_document_cannot_grow_without_limit():
    entry = {"listen": [f"tcp://11.0.0.1:{port}" for port in range(1, 2000)], "backend": ["10.0.0.5"] * 1000}
    with pytest.raises(SourceError, match="repeat more than"):
        document.entries_of(entry)


def entry(listen, backend, **more):
    return read_document({"vip": [{"listen": listen, "backend": backend, **more}]}, lambda _check: None)


@pytest.mark.parametrize("host", ["10.0.0.5", "db"])
def test_one_string_and_a_port_in_the_address(host):
    long = entry(PORTS, [{"address": host, "port": 81}])
    assert not long.faults
    for backend in (f"{host}:81", [{"address": f"{host}:81"}], [{"address": f"{host}:81", "port": 81}]):
        assert entry(PORTS, backend) == long


def test_each_vip_takes_the_backends_of_its_family():
    both, backends = [PORTS[0], "tcp://[fd11::1]:80"], ["10.0.0.5", {"address": "[fd00::5]:81"}]
    assert [vip.backends for vip in entry(both, backends).vips] == [(Backend("10.0.0.5", 80),), (Backend("fd00::5", 81),)]
    assert [fault.place for fault in entry(both, [*backends, 7]).faults] == [("vip", 0, "backend", 2)] * 2


def test_a_tunnel_needs_a_backend_of_its_own_family():
    assert "use the backend's IPv4 address" in entry(PORTS, "fd00::5", forward="tunnel").faults[0].reason
    assert not entry(PORTS, ["fd00::5", "10.0.0.5"], forward="tunnel").faults


@pytest.mark.parametrize(
    ("listen", "backend", "words"),
    [
        ("tcp://11.0.0.1:80,443", [], '["tcp://11.0.0.1:80", ...]'),
        ("tcp://[fd11::1]:80;82", [], "one item for each port"),
        (PORTS, "web..lan:80", "neither a host name"),
        (PORTS, [{"address": "db:81", "port": 82}], "remove one of them"),
    ],
)
def test_the_advice_fits_the_mistake(listen, backend, words):
    assert words in entry(listen, backend).faults[0].reason


@pytest.mark.parametrize(
    ("backends", "words"),
    [
        (["[fd00::5]:80", "db:8443"], ["also sends connections to port 8443"]),
        (["fd00::5:8080", {"address": "fd00::5:80"}], ['"[fd00::5]:8080"', '"[fd00::5]:80"']),
        (["[fd00::5]:80", "[fd00::5]:81"], []),
        (["[fd00::5:8080]", "fd00::8080", "fd00::1:5", {"address": "fd00::5:80", "port": 81}], []),
    ],
)
def test_what_is_hardly_meant_stays_valid_with_a_warning(backends, words):
    reading = entry(["tcp://[fd11::1]:80", "tcp://[fd11::1]:8443"], backends)
    assert len(reading.vips) == 2
    assert all(word in text for word, (_, text) in zip(words, reading.warnings, strict=True))


@pytest.mark.parametrize(
    "address", ["10.0.0.5", "199.1.1.1", "223.1.1.1", "224.0.0.1", "0.1.1.1", "10.0.0.05", "10.0.0.256", "10.0.5"]
)
@pytest.mark.parametrize("port", ["80", "080", "8080", "0", "65536"])
@pytest.mark.parametrize("forward", ["nat", "route"])
def test_the_quick_way_for_usual_backends_reads_what_the_general_one_does(address: str, port: str, forward: str) -> None:
    def read(backend: str) -> object:
        try:
            return parse_vip({"listen": "tcp://198.18.0.1:80", "forward": forward, "backend": [backend]}, "F")
        except SourceError as error:
            return str(error)

    assert read(f"{address}:{port}") == read(f" {address}:{port}")


def test_a_usual_backend_takes_few_calls() -> None:
    def cost(size: int) -> int:
        backends = [f"10.77.{size}.{at}:80" for at in range(size)]
        return calls_of(lambda: parse_vip({"listen": "tcp://198.18.0.1:80", "backend": backends}, "F"))

    assert cost(200) - cost(100) < 100 * 15
