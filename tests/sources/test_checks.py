"""Health checks, backups and their settings in files, documents, labels and tags."""

import json

import pytest

from pyminuteman.sources.document import parse_document, parse_vip, plain_vip
from pyminuteman.sources.file import FileSource
from pyminuteman.sources.keyed import KeyedVIPs
from pyminuteman.sources.options import parse_source
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIPSettings
from tests.sources.support import reading, settled, write
from tests.support.sources import consul_instances as consul
from tests.support.sources import docker_containers as docker
from tests.support.sources.labelled_vips import LISTEN, labelled, tagged
from tests.support.web_server import json_answer, web_server

WRITTEN = {"when_all_fail": "Refuse", "cut_connections": "yes", "slow_start": "1m", "prefer": "Host"}
SETTINGS = {"when_all_fail": "refuse", "cut_connections": True, "slow_start_seconds": 60, "prefer": "host"}
NO_PROGRAM = "a check can name a program only in a file on the node"


both = pytest.mark.parametrize("state_of", [labelled, tagged])


def test_a_document_has_them_all_and_is_written_back():
    vip = parse_vip({"listen": LISTEN, "check": "", "backend": [{"address": "10.0.0.9", "backup": True}], **WRITTEN}, "")
    assert (vip.settings, vip.backends[0].backup) == (VIPSettings(check=HealthCheck(""), **SETTINGS), True)
    assert parse_vip(plain_vip(vip), "") == vip


@both
@pytest.mark.parametrize(
    ("text", "check"),
    [
        ("", HealthCheck("")),
        ("http:/probe?target=tcp://db:5432", HealthCheck("http", path="/probe?target=tcp://db:5432")),
        ('{ kind = "http", port = 8008, statuses = "2xx" }', HealthCheck("http", port=8008)),
        ('{"kind": "tcp", "send": "PING\\r\\n"}', HealthCheck("tcp", send=b"PING\r\n")),
    ],
)
def test_labels_and_tags_take_a_short_form_or_a_table(state_of, text, check):
    state = state_of(check=text, backup="true", **WRITTEN)
    assert state.problems == ()
    assert (state.vips[0].settings, state.vips[0].backends[0].backup) == (VIPSettings(check=check, **SETTINGS), True)


def test_only_the_instance_with_the_tag_is_a_backup():
    tags = [(), ("backup",), ("backup=false",)]
    state = consul.tagged(*(consul.instance(number, f"vip={LISTEN}", *more) for number, more in enumerate(tags, 1)))
    assert [backend.backup for backend in state.vips[0].backends] == [False, True, False]


@both
@pytest.mark.parametrize("text", ["exec:/bin/true", '{ kind = "exec", command = ["/bin/true"] }'])
def test_a_label_or_tag_cannot_name_a_program(state_of, text):
    state = state_of(check=text)
    assert NO_PROGRAM in docker.reasons(state)
    assert not any(vip.settings.check for vip in state.vips)


@pytest.mark.trio
async def test_a_document_from_the_network_cannot_name_a_program():
    document = {"vip": [{"listen": LISTEN, "check": "exec:/bin/true"}]}
    async with (
        web_server(json_answer(json.dumps(document))) as server,
        reading(parse_source(f"{server.url}/vips")) as states,
    ):
        fetched = await anext(states)
    etcd = KeyedVIPs()
    etcd.change({b"/vips/web": json.dumps(document["vip"][0]).encode()})
    for state in (fetched, parse_document(document, "pushed"), etcd.state()):
        assert (state.vips, len(state.unknown), NO_PROGRAM in docker.reasons(state)) == ((), 1, True)


@both
@pytest.mark.parametrize(
    "written",
    [
        {"check": "htp:/a?key=hush"},
        {"check": '{ headers = { K = "hush" }, kind = http }'},
        {"check": '{ headers = "K: hush", kind = "http" }'},
        {"chek": "http:/a?key=hush"},
    ],
)
def test_a_wrong_label_or_tag_is_reported_without_its_secret(state_of, written):
    reasons = docker.reasons(state_of(**written))
    assert ("che" in reasons, "hush" in reasons) == (True, False)


def test_a_disagreement_is_reported_without_its_secrets():
    checks = ["http:/a?key=hush", "http:/b?key=hush"]
    containers = (docker.container(f"c{n}", docker.VIP | {"minuteman.check": check}) for n, check in enumerate(checks))
    instances = (consul.instance(n, f"vip={LISTEN}", f"check={check}") for n, check in enumerate(checks, 1))
    for state, shown in ((docker.state_of(*containers), "http:/b?***"), (consul.tagged(*instances), "http:/b?...")):
        assert state.vips[0].settings.check.path == "/a?key=hush"
        assert (shown in docker.reasons(state), "hush" in docker.reasons(state)) == (True, False)


@pytest.mark.trio
@pytest.mark.parametrize(
    ("lines", "words"),
    [
        ('[vip.check]\nkind = "http"\nport = 0', "line 5 (vip[0].check.port): port 0 is not a port"),
        ('check = "exec:/bin/true quiet"', "line 3 (vip[0].check): command '/bin/true ...' is not an executable program; arg"),
        ('check = { kind = "https", ca_file = "/no/such" }', "line 3 (vip[0].check.ca_file): ca_file '/no/such' is not a file"),
        ('check = { kind = "https", ca_file = "/bin/true" }', "line 3 (vip[0].check.ca_file): ca_file '/bin/true' cannot be"),
        ('scheduler = "mh"\nslow_start = 5', "line 4 (vip[0].slow_start): a slow start works with"),
        (f'prefer = "{"x" * 300}"', "line 3 (vip[0].prefer)"),
    ],
    ids=["port", "program", "no CA", "wrong CA", "slow start", "prefer"],
)
async def test_a_mistake_in_a_file_is_named_and_the_last_good_vip_stays(tmp_path, lines, words):
    path, head = tmp_path / "vips.toml", f'[[vip]]\nlisten = "{LISTEN}"\n'
    write(path, f'{head}check = "exec:/bin/true"\n')
    async with reading(FileSource(path), 60) as states:
        good = await anext(states)
        write(path, f"{head}{lines}\n")
        state = await settled(states, lambda state: bool(state.problems), 60)
    assert f"{path}: {words}" in docker.reasons(state)
    assert state.vips == good.vips
    assert good.vips[0].settings.check.command[0] == "/bin/true"


@pytest.mark.trio
async def test_a_program_that_is_installed_after_the_file_is_noticed(tmp_path, monkeypatch):
    monkeypatch.setattr("pyminuteman.sources.file._RESCAN_SECONDS", 0.1)
    write(tmp_path / "vips.toml", f'[[vip]]\nlisten = "{LISTEN}"\ncheck = "exec:{tmp_path}/up"\n')
    async with reading(FileSource(tmp_path / "vips.toml")) as states:
        assert "is not an executable program" in docker.reasons(await anext(states))
        (tmp_path / "up").touch(0o755)
        assert (await settled(states, lambda state: bool(state.vips))).problems == ()
