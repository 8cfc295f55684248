"""A spelling that one kind of input takes is taken by all of them, and means the same."""

from collections.abc import Callable
from pathlib import Path
from unicodedata import normalize

import pytest

from pyminuteman.config.load import load_config
from pyminuteman.ipvs import Protocol
from pyminuteman.sources.docker.labels import read_labels
from pyminuteman.sources.document import parse_vip
from pyminuteman.sources.push_place import parse_place
from pyminuteman.sources.tags import claimed_key
from pyminuteman.vips.labels import parse_task_value
from pyminuteman.vips.model import VIPKey, VIPName
from pyminuteman.vips.naming.names import dns_name

READERS: dict[str, Callable[[str], object]] = {
    "tag": lambda text: claimed_key(f"vip={text}").host,
    "container": lambda text: read_labels("web", [("minuteman.vip", text)], {}).groups[0].listens[0].host,
    "task": lambda text: parse_task_value(text)[1].key(Protocol.TCP, "marathon").host,
}


@pytest.mark.parametrize("text", ["tcp://11.0.0.1:80", "udp://[fd00::1]:53"])
def test_a_vip_may_end_in_a_slash(text: str) -> None:
    key = VIPKey.parse(text)
    assert parse_vip({"listen": f"{text}/"}, "").key == VIPKey.parse(f"{text}/") == key
    for read in READERS.values():
        assert read(f"{text}/") == key.host
        assert read("tcp://web:80/") == read("tcp://web:80")
    assert parse_place("127.0.0.1:61422/", "push") == ("127.0.0.1", 61422)


@pytest.mark.parametrize("form", ["NFC", "NFD"])
@pytest.mark.parametrize(("name", "label"), [("café", "caf"), ("größe.menü", "gre.men"), ("é.café", "e.caf")])
def test_a_name_is_the_same_in_either_unicode_form(name: str, label: str, form: str) -> None:
    spelled = normalize(form, name)
    in_file = parse_vip({"name": spelled, "framework": spelled, "port": 80}, "").key.host
    assert isinstance(in_file, VIPName)
    assert dns_name(in_file) == f"{label}.{label}"
    for read in READERS.values():
        host = read(f"tcp://{spelled}:80")
        assert isinstance(host, VIPName)
        assert host == read(f"tcp://{name}:80")
        assert dns_name(host).rpartition(".")[0] == label


def test_a_name_from_another_node_is_hashed_as_it_was_claimed() -> None:
    """A stored claim may have the decomposed form, and must keep its address."""
    assert dns_name(VIPName(normalize("NFD", "café"), "shop")) == "cafe.shop"


def test_times_have_units_and_parts_in_vips_and_in_the_configuration(tmp_path: Path) -> None:
    settings = parse_vip({"listen": "tcp://11.0.0.1:80", "drain": "1m500ms", "persistence": "1h30m"}, "").settings
    assert settings.persistence is not None
    assert (settings.drain_seconds, settings.persistence.timeout_seconds) == (60.5, 5400)
    path = tmp_path / "config.toml"
    path.write_text('[node]\nbind = "127.0.0.1:0"\n[ipvs]\ndrain_seconds = "1m30s"\ntcp_timeout_seconds = "2h15m"\n')
    config = load_config(path)
    assert (config.ipvs.drain_seconds, config.ipvs.tcp_timeout_seconds) == (90, 8100)
