"""What init and join write and say about DNS."""

import socket

from pyminuteman.cli.setup import installation, machine, texts


def test_the_advice_keeps_the_hosts_search_domains():
    zone = texts.CONTAINER_ZONE
    assert f"    dns_search: [{zone}, lan, a.test]" in texts.container_advice("172.17.0.1", ["lan", zone, "a.test"])
    assert f"    dns_search: {zone}" in texts.container_advice("172.17.0.1", ["."])
    assert "dns" not in "".join(texts.container_advice(None))


def test_a_port_that_is_taken_is_not_written(monkeypatch, capsys):
    monkeypatch.setattr(machine, "has_resolved", lambda: True)
    with socket.create_server(("127.0.0.153", 0)) as other:
        monkeypatch.setattr(installation, "_DNS_PORT", other.getsockname()[1])
        assert installation._names(docker=False) == {}
    assert "Another program has 127.0.0.153" in capsys.readouterr().out
    assert installation._names(docker=False) == {"names.dns_bind": "127.0.0.153"}
