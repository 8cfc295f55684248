"""What ``join`` and ``init`` learn from the daemon: members whose TCP port is closed, and steps that have failed."""

import json
import socket
from dataclasses import replace

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.cli import main
from pyminuteman.cli.setup import installation
from pyminuteman.host.findings import StepStatus
from pyminuteman.membership import MemberStatus
from pyminuteman.membership.security.key_file import save_key_file
from pyminuteman.membership.security.keys import Key
from pyminuteman.node.token import Token
from tests.api.running import Running


@pytest.mark.parametrize(("closed", "code"), [(0, 0), (1, 0), (2, 1)])
def test_closed_ports_are_named(tmp_path, monkeypatch, capsys, request, *, closed, code):
    token = Token((Key.generate(),), ("127.0.0.1:1", "127.0.0.1:2"), {}, has_docker=False)
    save_key_file(tmp_path / "key", token.keys)
    config = tmp_path / "config.toml"
    config.write_text(f'cluster.key_file = "{tmp_path}/key"\napi.socket = "{tmp_path}/api.sock"\n')
    monkeypatch.setattr(installation, "start", lambda *_: True)
    running = Running(tmp_path / "api.sock")
    request.addfinalizer(running.end)
    members = {}
    for number, (node, member) in enumerate(running.double.seen.members.items()):
        port = socket.socket()
        request.addfinalizer(port.close)
        port.bind(("127.0.0.1", 0))
        if number >= closed:
            port.listen()
        record = replace(member.record, endpoint=Endpoint(*port.getsockname()))
        members[node] = replace(member, status=MemberStatus.ALIVE, record=record)
    running.double.seen = replace(running.double.seen, members=members)

    assert main(["join", token.text, "--config", str(config)]) == code
    assert "".join(capsys.readouterr()).count("is unreachable over TCP") == closed


@pytest.mark.parametrize(("step", "code"), [("firewall", 1), ("mss clamp", 0)])
def test_only_a_failed_step_that_vips_need_fails_the_command(tmp_path, monkeypatch, capsys, request, *, step, code):
    save_key_file(tmp_path / "key", [Key.generate()])
    config = tmp_path / "config.toml"
    config.write_text(f'cluster.key_file = "{tmp_path}/key"\napi.socket = "{tmp_path}/api.sock"\n')
    monkeypatch.setattr(installation, "start", lambda *_: True)
    monkeypatch.setattr(installation, "_REPAIR_SECONDS", 0)
    running = Running(tmp_path / "api.sock")
    request.addfinalizer(running.end)
    running.double.seen = replace(running.double.seen, host=(StepStatus(step, ok=False, reason="it is broken"),))

    assert main(["init", "-o", "json", "--config", str(config)]) == code
    told = json.loads(capsys.readouterr().out)
    assert (told["ok"], told["changed"], told["running"], told["token"]) == (not code, False, True, None)
    assert f"{step}: it is broken" in " ".join(told["problems"])
