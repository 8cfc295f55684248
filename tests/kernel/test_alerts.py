"""A real Prometheus with the shipped rules watches two daemons, whose clients never pause. Each fault raises one alert.

The rules' durations are shortened to a twentieth.
"""

import json
import re
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
from contextlib import ExitStack, suppress

import pytest

from tests.conftest import ROOT
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.listeners import end_listener
from tests.support.sites.three_daemons import minuteman
from tests.support.tools import tool

pytestmark = [pytest.mark.servers, pytest.mark.kernel]

SHOP, DATABASE, BATCH = (f"tcp://11.0.0.{number}:80" for number in (1, 2, 3))
TITLE = 'The "shop" {{ 1 }} <b>'
SECONDS_IN_A_MINUTE = 3


def shortened(rules):
    seconds = {"s": 1 / 60, "m": 1, "h": 60}

    def shorter(found):
        return f"{found[1]}{int(int(found[2]) * seconds[found[3]] * SECONDS_IN_A_MINUTE)}s"

    return re.sub(r"(\[|for: |interval: )(\d+)([smh])\b", shorter, rules)


def copy(source, target):
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def accept(listener, serve):
    with suppress(OSError):
        while True:
            threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()


class Site:
    def __init__(self, stack, directory):
        self.stack, self.servers = stack, {}
        self.cluster = stack.enter_context(DaemonCluster(2, directory))
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.prometheus = f"127.0.0.1:{free.getsockname()[1]}"
        (directory / "rules.yml").write_text(shortened((ROOT / "contrib/prometheus/minuteman.rules.yml").read_text()))
        job = {"job_name": "any", "static_configs": [{"targets": [self.forward(node) for node in range(2)]}]}
        config = {"global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": ["rules.yml"]}
        (directory / "prometheus.yml").write_text(json.dumps(config | {"scrape_configs": [job]}))
        command = [tool("prometheus"), f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data"]
        process = subprocess.Popen([*command, f"--web.listen-address={self.prometheus}"], stderr=subprocess.DEVNULL)
        stack.callback(process.wait)
        stack.callback(process.kill)

    def listen(self, listener, serve):
        self.stack.callback(end_listener, listener)
        threading.Thread(target=accept, args=(listener, serve), daemon=True).start()
        return listener

    def forward(self, node):
        """A TCP port that leads to a node's socket."""

        def serve(near):
            with near, socket.socket(socket.AF_UNIX) as far, suppress(OSError):
                far.connect(str(self.cluster.socket(node)))
                threading.Thread(target=copy, args=(near, far), daemon=True).start()
                copy(far, near)

        return f"127.0.0.1:{self.listen(socket.create_server(('127.0.0.1', 0)), serve).getsockname()[1]}"

    def start(self, node, port):
        def serve(connection):
            with connection, suppress(OSError):
                connection.sendall(b"hello")
                connection.recv(1)

        with self.cluster.namespaces.inside(node):
            listener = socket.create_server((self.cluster.address(node), port))
        self.servers[backend := f"{self.cluster.address(node)}:{port}"] = self.listen(listener, serve)
        return backend

    def stop(self, backend):
        end_listener(self.servers.pop(backend))

    def define(self, shop, database, batch):
        text = f'[[vip]]\nlisten = "{SHOP}"\ntitle = {json.dumps(TITLE)}\nbackend = {json.dumps(shop)}\n'
        text += f'[[vip]]\nlisten = "{DATABASE}"\nwhen_all_fail = "refuse"\nbackend = {json.dumps(database)}\n'
        self.cluster.say(0, text + f'[[vip]]\nlisten = "{BATCH}"\nbackend = {json.dumps(batch)}\n')

    def use(self, *vips):
        stopped = threading.Event()
        self.stack.callback(stopped.set)

        def run():
            with self.cluster.namespaces.inside(0):
                while not stopped.wait(0.15):
                    for vip in vips:
                        address = urllib.parse.urlsplit(vip).hostname
                        with suppress(OSError), socket.create_connection((address, 80), 3) as connection:
                            connection.recv(5)

        threading.Thread(target=run, daemon=True).start()

    def ask(self, path):
        with suppress(OSError):
            try:
                with urllib.request.urlopen(f"http://{self.prometheus}/api/v1/{path}", timeout=30) as answer:
                    return json.load(answer)["data"]
            except urllib.error.HTTPError as error:  # Prometheus is still starting
                error.close()  # it is also the response
        return {"result": [], "alerts": []}

    def query(self, text):
        return self.ask("query?" + urllib.parse.urlencode({"query": text}))["result"]

    def wait_for(self, text):
        self.cluster.wait_until(lambda: self.query(text), text, 120)

    def fired(self):
        """All alerts that have fired so far, each with its subjects. A busy machine may stall a daemon."""
        rows = self.query('count_over_time(ALERTS{alertstate="firing",alertname!~"MinutemanStalls|.*Slow"}[1h])')
        keys = ("alertname", "service", "backend", "member", "instance", "kind")
        return sorted(tuple(row["metric"][key] for key in keys if key in row["metric"]) for row in rows)

    def alert(self, name, condition=""):
        """Wait for an alert, and then for any other that its fault would raise. Return its texts."""
        self.wait_for(f'ALERTS{{alertstate="firing",alertname="{name}"{condition}}}')
        time.sleep(2 * SECONDS_IN_A_MINUTE)
        alerts = self.ask("alerts")["alerts"]
        return [" ".join(alert["annotations"].values()) for alert in alerts if alert["labels"]["alertname"] == name]


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(stack, tmp_path)


def test_a_calm_day_raises_no_alert_and_each_fault_raises_one(site):
    cluster = site.cluster
    near, old, database, batch = site.start(0, 8000), site.start(1, 8000), site.start(0, 8001), site.start(0, 8002)
    site.define([near, old], [database], [batch])
    cluster.start(range(2))
    site.wait_for("sum(minuteman_vip_working_backends) == 8")
    site.use(SHOP, DATABASE)

    # A deploy, a drain and a restart
    minuteman(cluster, 0, "drain", "backend", old, "--yes")
    far = site.start(1, 8003)
    site.define([near, far], [database], [batch])
    site.wait_for('count(minuteman_ipvs_backend_weight{remote_port="8003"} > 0) == 2')
    site.stop(old)
    cluster.signal(1, 15)
    cluster.wait_ended(1)
    cluster.start([1])
    minuteman(cluster, 0, "drain", "backend", near, "--yes")
    time.sleep(7 * SECONDS_IN_A_MINUTE)
    minuteman(cluster, 0, "undrain", "backend", near)
    assert site.fired() == []

    site.stop(far)
    (text,) = site.alert("MinutemanBackendFails")
    assert f"The backend {far} of {SHOP} ({TITLE}) has failed" in text
    assert "unhealthy" in text
    expected = [("MinutemanBackendFails", SHOP, far)]
    assert site.fired() == expected
    site.start(1, 8003)

    # One VIP refuses its clients, and another one, which has none, is scaled to zero.
    site.stop(database)
    site.define([near, far], [database], [])
    (text,) = site.alert("MinutemanVIPDown")
    assert f"{DATABASE} is down, and refuses its clients" in text
    site.alert("MinutemanVIPEmpty")
    site.wait_for(f'minuteman:connections_failed:share_5m{{service="{DATABASE}"}} > 0.5')
    expected += [("MinutemanVIPDown", DATABASE), ("MinutemanVIPEmpty", BATCH)]
    assert site.fired() == sorted(expected)
    site.use(BATCH)
    site.alert("MinutemanVIPDown", f',service="{BATCH}"')
    expected += [("MinutemanVIPDown", BATCH)]
    site.start(0, 8001)
    site.define([near, far], [database], [batch])
    site.wait_for("absent(minuteman_vip_outage)")

    cluster.panic([1])
    (text,) = site.alert("MinutemanMembersDown")
    assert "The member n1 is down" in text
    assert site.fired() == sorted([*expected, ("MinutemanMembersDown", "n1")])
