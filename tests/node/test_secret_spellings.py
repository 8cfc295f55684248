"""However a secret is spelled, and whichever setting has it, no output shows any part of it."""

import json
import logging
from random import Random
from urllib.parse import quote

import pytest
from click.testing import CliRunner

from pyminuteman import VIP, Backend, HealthCheck, VIPSettings
from pyminuteman.cli.root import root
from pyminuteman.config.changes import describe_changes
from pyminuteman.config.description import describe
from pyminuteman.config.document import read_config
from pyminuteman.config.load import all_remarks
from pyminuteman.controller.status.reader import vip_verdicts
from pyminuteman.health.checks import CheckFailed, CommandCheck
from pyminuteman.node.node import parts_of
from pyminuteman.parsing.fields import Invalid
from pyminuteman.sources.options import parse_source
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.cli.dumps import (
    contents,
    quick,  # noqa: F401 - a fixture
)
from tests.support.host_namespaces import own_namespace
from tests.support.node.one_vip import member
from tests.support.node.operating import minuteman, serving
from tests.support.waiting import until_async

MARKS = ("hush", "4711")
SIGNS = ["", *"@@@//??##::,,&= '\"\\[]%;+!$é", "%40", "//", "@127.0.0.1:1/", "@[::1]:1/"]
KINDS = ("consul", "nomad", "etcd", "mesos", "marathon", "docker", "kubernetes")
PLACES = [
    *(f"{scheme}://{{login}}@{{host}}/vips" for scheme in ("http", "HTTPS", "htp")),
    "http://{host}/vips?token={secret}",
    "HTTP://{login}@{host}/vips?team=7&token={secret}#interval=9",
    "{login}@{host}/vips",
    "{quoted}:x@{host}/vips",
    "file:http://{login}@{host}/vips",
    "etcd:http://ann:p@hush/{quoted}@localhost/vips",
    "consul:http://{host}#token={quoted}",
    *(f"{kind}:{scheme}{{login}}@{{host}}/vips" for kind in KINDS for scheme in ("http://", "")),
    "mesos:http://{login}@{host},http://{login}@{host}?timeout=5",
]
ARGUMENTS = [
    ["{secret}"],
    ["--password={secret}"],
    ["-p{secret}"],
    ["-u", "ann:{secret}"],
    ["-H", "Authorization: Bearer {secret}"],
    ["-U", "postgres", "postgresql://postgres:{secret}@10.0.0.5/db"],
    ["postgresql://postgres:{quoted}@10.0.0.5/db"],
]


def spell(seed):
    """Each piece between two signs has a mark, so that a secret which is cut anywhere is found too."""
    rng = Random(seed)  # noqa: S311 - of a test
    secret = rng.choice(MARKS) + "".join(rng.choice(SIGNS) + rng.choice(MARKS) for _ in range(rng.randint(1, 3)))
    user = rng.choice(["ann:", "ann.lee:", "ann@example.org:", ":", ""])
    host = rng.choice(["127.0.0.1:1", "[::1]:1", "localhost:1"])
    return {"secret": secret, "quoted": quote(secret, safe=""), "login": user + secret, "host": host}


def checks_with(secret):
    return [
        f"http:/up?key={secret}",
        f"http://ann:{secret}@host/up",
        f"exec:/bin/psql postgresql://ann:{secret}@host",
        f"exec:/bin/true {secret}",
        f"exec:PGPASSWORD={secret} psql",
        f"mysqladmin password={secret}",
        {"kind": "exec", "command": [f"/bin/true -p {secret}"]},
        {"kind": "http", "path": f"/up?key={secret}"},
        {"kind": "https", "headers": {"Key": secret}},
        {"kind": "tcp", "send": secret},
        {"kind": "tcp", "send_hex": secret},
        {"kind": "exec", "command": ["/bin/true", secret]},
        {"kind": "exec", "command": f"/bin/true {secret}"},
    ]


def documents(seed):
    words = spell(seed)
    for place in (text.format(**words) for text in PLACES):
        yield {"source": [{"name": "web", "place": place}]}
    for scheme in ("http://", ""):
        url = scheme + "{login}@{host}".format(**words)
        yield from ({"source": wrong} for wrong in (url, [url], [{"name": "web", "place": [url]}]))
        yield from ({"store": {"engine": "etcd", "etcd": {"endpoints": value}}} for value in ([url], url))
    yield {"cluster": {"key_file": words["secret"]}}
    yield {"api": {"token_file": words["secret"]}}
    yield {"store": {"etcd": {"password_file": words["secret"]}}}
    yield {"store": {"etcd": {"endpoints": ["{host}?token={secret}".format(**words)]}}}
    for check in checks_with(words["secret"]):
        yield {"health": {"check": check}}
        yield {"source": [{"name": "web", "place": "file:/vips", "health": {"check": check}}]}


def load(document):
    return read_config({"node": {"bind": "127.0.0.1"}, **document})


def leaks(*outputs):
    return [text for text in map(str, outputs) if any(mark in text.lower() for mark in MARKS)]


def test_the_configuration_its_changes_and_its_errors(monkeypatch):
    monkeypatch.setattr("ssl.SSLContext.load_default_certs", lambda *_: None)  # it would take most of the time
    before, found = load({"source": [{"name": "web", "place": "file:/vips"}]}), []
    for seed in range(40):
        for document in documents(seed):
            try:
                config = load(document)
            except Invalid as error:
                outputs = [error.reason, error.place]
            else:
                outputs = [*describe(config).values(), describe_changes(before, config), all_remarks(config)]
                outputs += [parse_source(source.place).name for source in config.sources]
            found += [(document, text) for text in leaks(*outputs)]
    assert not found, "\n".join(map(str, found[:20]))


def test_check_config_with_vip_files(tmp_path):
    config = tmp_path / "config.toml"
    config.write_text(f'node.bind = "127.0.0.1"\n[[source]]\nname = "files"\nplace = "file:{tmp_path}/vips.json"\n')
    for seed in range(5):
        checks = enumerate(checks_with(spell(seed)["secret"]), 1)
        vips = [{"listen": f"tcp://11.0.0.1:{port}", "check": check} for port, check in checks]
        (tmp_path / "vips.json").write_text(json.dumps({"vip": vips}))
        done = CliRunner().invoke(root, ["check-config", "--config", str(config), "-o", "json"])
        assert done.exit_code == 78
        assert not leaks(done.output.replace(str(tmp_path), ""))


@pytest.mark.trio
@pytest.mark.parametrize("arguments", ARGUMENTS, ids=str)
async def test_a_command_that_repeats_its_arguments_or_only_the_secret(arguments):
    for words in map(spell, range(20)):
        command = ["/bin/sh", "-c", 'printf "%s " "$SAID" "$@"; exit 1', "sh", *(text.format(**words) for text in arguments)]
        with pytest.raises(CheckFailed) as caught:
            await CommandCheck(command, environment=(("SAID", words["secret"]),)).run()
        assert not leaks(caught.value), command


def test_a_mistyped_override():
    done = CliRunner().invoke(root, ["check-config", "--set", "store.etcd.endpoints:http://ann:hush@localhost"])
    assert "is not SECTION.KEY=VALUE" in done.output
    assert not leaks(done.output)


def is_valid(place):
    try:
        return load({"source": [{"name": "web", "place": place}]})
    except Invalid:
        return None


@pytest.mark.trio
@pytest.mark.usefixtures("quick")
async def test_the_log_the_api_the_dump_and_the_store_of_two_nodes(tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    # Times and ids may have the digits of the second mark.
    spelled = [{key: text.replace(MARKS[1], MARKS[0]) for key, text in spell(seed).items()} for seed in range(10)]
    places = filter(None, (next(filter(is_valid, (text.format(**words) for words in spelled)), None) for text in PLACES))
    sources = [{"name": f"s{number}", "place": place} for number, place in enumerate(places)]
    vips = []
    for port, (arguments, words) in enumerate(zip(ARGUMENTS, spelled, strict=False), 80):
        command = ["/bin/sh", "-c", 'printf "%s " "$@"; exit 1', "sh", *(text.format(**words) for text in arguments)]
        vips.append(
            VIP.tcp("198.18.0.1", port, [Backend("10.0.0.5", 80)], VIPSettings(check=HealthCheck("exec", command=command)))
        )
    with own_namespace():
        async with (
            member("a", FakeKernel(real_checks=True), settings={"source": sources}) as a,
            member("b", FakeKernel(), a) as b,
        ):
            await a.set_vips(vips)
            await until_async(
                lambda: sum("exited" in verdict.reason for verdict in vip_verdicts(parts_of(b).runner).values()) == len(vips)
            )
            assert MARKS[0] not in repr(parts_of(b).runner.store.entries())
            for name, node in (("a", a), ("b", b)):
                async with serving(node, tmp_path):
                    await minuteman(tmp_path, "dump", "--output", str(tmp_path / name))
                assert [path for path, text in contents(tmp_path / name)[0].items() if MARKS[0] in text] == []
    assert MARKS[0] not in caplog.text
