"""A marker is planted wherever a check can hold a secret, and no output of a real daemon has it."""

import json
import signal
import tarfile

import pytest

from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonError
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.sites.three_daemons import document, minuteman

pytestmark = pytest.mark.kernel

MARK = "hush-hush"
VALID = [
    '"http:/?token=MARK"',
    '{ kind = "https", path = "/?MARK", headers = { Authorization = "MARK" } }',
    '{ kind = "tcp", send = "AUTH MARK" }',
    '{ kind = "exec", command = ["/bin/ls", "--password=MARK"] }',
    '{ kind = "exec", command = "/bin/ls MARK" }',
]
INVALID = [
    '"htp:/?MARK"',
    '"exec:/bin/true --password MARK"',
    '{ kind = "http", headers = { A: "MARK" } }',
    '{ kind = "http", headers = "MARK" }',
    '{ kind = "http", path = "?MARK" }',
    '{ kind = "exec", command = ["true", "MARK"] }',
    '{ kind = "exec", command = ["/no/such", "MARK"] }',
]


def test_no_output_has_a_secret(tmp_path) -> None:
    files = tmp_path / "vips.d"
    files.mkdir()
    with DaemonCluster(1, tmp_path, settings={"log.level": "debug", "health.check": f"http:/?{MARK}"}) as cluster:
        for number, check in enumerate(VALID + INVALID):
            text = (
                f'[[vip]]\nlisten = "tcp://11.0.1.{number}:80"\nbackend = [{{ address = "{cluster.address(0)}" }}]\n'
                f"check = {check}\n"
            )
            (files / f"{number}.toml").write_text(text.replace("MARK", MARK))
        (files / "table.toml").write_text(f'[vip]\ncheck = "http:/?{MARK}"\n')
        config = cluster.directory(0) / "config.toml"
        more = (
            f'[[source]]\nname = "more"\nplace = "file:{files}"\nhealth.check = {VALID[3]}\n[[source]]\nname = "p"\n'
            'place = "push:"\n'
        )
        config.write_text(config.read_text() + more.replace("MARK", MARK))
        cluster.say(0, document(cluster, 0))
        cluster.start([0])

        cluster.wait_until(lambda: cluster.ask(0, "/v1/status"), "it answers")
        pushed = {"listen": "tcp://11.0.2.1:80", "backend": [{"address": cluster.address(0)}], "check": f"http:/?{MARK}"}
        with DaemonClient(cluster.socket(0)) as client:
            client.push("p", {"vip": [pushed]})

        def failing():
            return sum(bool(vip["failed_open"]) for vip in cluster.ask(0, "/v1/backends")["vips"])

        cluster.wait_until(lambda: failing() == len(VALID) + 2, "every check has failed", 120)
        config.write_text(config.read_text() + f"health.check = {INVALID[2]}\n".replace("MARK", MARK))
        with pytest.raises(DaemonError) as refusal:
            cluster.post(0, "/v1/reload")
        paths = ("status", "config", "backends", "events?format=json&since=0")
        outputs = {path: json.dumps(cluster.ask(0, f"/v1/{path}")).encode() for path in paths}
        minuteman(cluster, 0, "dump", "--config", str(config), "--output", str(tmp_path / "dump.tar.gz"))
        with tarfile.open(tmp_path / "dump.tar.gz") as archive:
            outputs |= {member.name: archive.extractfile(member).read() for member in archive if member.isfile()}
        cluster.signal(0, signal.SIGTERM)
        cluster.wait_ended(0)
        outputs |= {path.name: path.read_bytes() for path in cluster.directory(0).glob("store.db*")}
        outputs |= {"log": cluster.log(0).encode(), "reload": str(refusal.value).encode()}
    assert b"unhealthy/" in outputs["store.db"], "the store can be searched"
    assert [name for name, output in outputs.items() if MARK.encode() in output] == []
