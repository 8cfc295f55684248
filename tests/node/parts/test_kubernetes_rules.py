"""What the configuration on the page of the source `kubernetes:` allows, and what is allowed without it."""

from functools import partial
from pathlib import Path

import pytest

from pyminuteman.config.load import load_config
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.claims.own import claims_of
from pyminuteman.controller.claims.sources import SourceRunner
from pyminuteman.controller.event_log import EventLog
from pyminuteman.node.parts.composition import policy_of, reader_of, sources
from pyminuteman.vips.model import VIP, Backend, VIPKey
from tests.support.kubernetes_clusters import block


def configured(directory: Path, text: str) -> Configuration:
    """With a kubeconfig that is there."""
    kubeconfig = directory / "kubeconfig"
    kubeconfig.write_text(
        '{"current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "a"}}], '
        '"clusters": [{"name": "a", "cluster": {"server": "https://127.0.0.1:1"}}]}'
    )
    (directory / "c.toml").write_text(text.replace("/etc/minuteman/kubeconfig", str(kubeconfig)))
    return load_config(directory / "c.toml")


def refused(config: Configuration, address: str, backend: str) -> list[str]:
    """What the policy says of a Service in that cluster."""
    readers = {source.name: reader_of(source) for source in config.sources}
    found = sources(config, readers, before={}, make_runner=partial(SourceRunner, events=EventLog(), changed=lambda: None))
    vip = VIP(VIPKey.tcp(address, 80), (Backend(backend, 8080),), principal="default")
    options = found.options["kubernetes"]
    claims = claims_of(
        "kubernetes", [vip], node="n", own_addresses=(), publish=options.publish, vouch=options.vouch, standing=lambda _: ()
    )
    return [refusal.reason.name for refusal in policy_of(config).judge(claims).refusals]


@pytest.mark.parametrize(
    ("address", "backend", "reasons"),
    [
        ("10.96.0.1", "10.244.0.5", []),
        ("10.96.0.1", "10.0.0.1", []),
        ("10.96.0.1", "192.0.2.1", ["BACKEND"]),
        ("192.0.2.7", "10.244.0.5", ["ADDRESS"]),
    ],
)
def test_the_rule_of_the_page_allows_cluster_ips(tmp_path: Path, address: str, backend: str, reasons: list[str]) -> None:
    config = configured(tmp_path, block("toml"))
    assert refused(config, address, backend) == reasons
    assert config.ipvs.adopt == "no"
    assert config.health_of("kubernetes").check == ""
    assert "10.96.0.0/12" in config.ipvs.managed


def test_without_a_rule_others_who_write_services_get_no_address(tmp_path: Path) -> None:
    text = '[node]\nbind = "127.0.0.1:0"\n[[source]]\nname = "kubernetes"\nplace = "kubernetes:/etc/minuteman/kubeconfig"\n'
    assert refused(configured(tmp_path, text), "10.96.0.1", "10.244.0.5") == ["ADDRESS"]
