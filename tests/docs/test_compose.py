"""The recipe for Compose, as typed on two twin hosts with a real Docker each, while clients on both send requests."""

import http.client
import re
import shutil
import subprocess
import threading
from contextlib import ExitStack, closing
from itertools import groupby
from pathlib import Path

import pytest

from pyminuteman.host.netns.namespaces import in_namespace
from tests.conftest import ROOT
from tests.support.cgroups import cgroups
from tests.support.documents import blocks, steps
from tests.support.machines import Machines
from tests.support.patience import PATIENT_DAEMONS
from tests.support.servers.docker_engine import Dockerd, open_dockerd, why_no_dockerd
from tests.support.tools import missing, needs
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = [pytest.mark.servers, needs(why_no_dockerd()), pytest.mark.kernel(timeout=1800)]

PAGE = ROOT / "docs/how-to/deploy-with-compose.md"
HOSTS = ("host1", "host2")
RELEASES, BAD = "1234", "3"
SERVER = "trap 'sleep 3; exit' TERM; httpd -f -h /www & wait"
PAUSE_SECONDS = 0.2


class Client(threading.Thread):
    """Opens a connection for each request. Its answers are the releases that it meets, or what has gone wrong."""

    def __init__(self, netns: str, address: str) -> None:
        super().__init__(daemon=True)
        self.answers: list[str] = []
        self._netns, self._address = netns, address
        self._is_enough = threading.Event()
        self.start()

    def run(self) -> None:
        in_namespace(self._netns, self._keep_asking)

    def close(self) -> None:
        self._is_enough.set()
        self.join()

    def _keep_asking(self) -> None:
        while not self._is_enough.wait(PAUSE_SECONDS):
            try:
                with closing(http.client.HTTPConnection(self._address, timeout=PATIENCE_SECONDS)) as connection:
                    connection.request("GET", "/")
                    self.answers.append(connection.getresponse().read().decode())
            except (OSError, http.client.HTTPException) as error:
                self.answers.append(repr(error))


def compose_command() -> str:
    if not subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode:
        return "docker compose"
    fetched = ROOT / ".cache/docker-compose"
    return str(fetched) if fetched.exists() else missing("Compose 2 or later (tools/install.sh dev fetches it)")


def add_images(engine: Dockerd, root: Path) -> None:
    """Each answers with its release. The bad one listens too, so only its health check keeps clients away."""
    for release in RELEASES:
        image = root / release
        for folder in ("bin", "www"):
            (image / folder).mkdir(parents=True)
        for applet in ("sh", "httpd", "sleep", "wget"):
            (image / "bin" / applet).symlink_to("busybox")
        (image / "www/index.html").write_text(release)
        if release != BAD:
            (image / "www/health").touch()
        engine.add_image(f"shop:{release}", image, {"busybox": "bin/busybox"}, ["/bin/sh", "-c", SERVER])


def save(machines: Machines, host: str, section: str, path: str) -> None:
    (lines,) = (lines for title, language, _, lines in blocks(PAGE) if title == section and language != "console")
    machines.prepare(host, "\n".join(["mkdir -p /srv/shop", f"cat > {path} <<'END'", *lines, "END"]))


def form_cluster(machines: Machines) -> None:
    patience = "".join(f"export MINUTEMAN_{key.replace('.', '_').upper()}={value}; " for key, value in PATIENT_DAEMONS.items())
    token = re.search(r"mm1-[\w-]+", machines.prepare("host1", f"{patience}minuteman init --docker"))
    assert token
    machines.prepare("host2", f"{patience}minuteman join <<< {token[0]}")


def address_of_vip(machines: Machines) -> str:
    """Wait until both hosts use both containers."""

    def tables() -> list[str]:
        return [machines.prepare(host, "ipvsadm -Sn") for host in HOSTS]

    until(lambda: all(table.count(" -w 1") == 2 for table in tables()), lambda: str(tables()))
    (address,) = re.findall(r"-A -t ([\d.]+):80 ", tables()[0])
    return str(address)


def test_no_request_fails_during_a_deploy_a_bad_image_and_a_switch_to_green(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("GODEBUG", "asyncpreemptoff=1")  # Go's signals to its own threads are costly in a guest
    words = {"10.0.0.": "10.61.0.", "docker compose": compose_command()}
    with cgroups(), Machines(HOSTS, tmp_path, words) as machines, ExitStack() as stack:
        for program in filter(None, map(shutil.which, (words["docker compose"], "docker", "runc", "docker-proxy"))):
            stack.enter_context(Path(program).open("rb"))  # a guest caches a file of its host only while that is open
        namespaces = {host: f"/proc/{(tmp_path / f'{host}.pid').read_text()}/ns/net" for host in HOSTS}
        engines = {host: stack.enter_context(open_dockerd(netns)) for host, netns in namespaces.items()}
        for host, engine in engines.items():
            stack.callback(engine.remove_all)
            add_images(engine, tmp_path / f"images-{host}")
            machines.prepare(host, f"ln -s {engine.socket} /run/docker.sock; ip route add default via 10.0.0.254")
            save(machines, host, "The file", "/srv/shop/compose.yaml")
        save(machines, "host1", "Deploy a new image", "/srv/shop/deploy.sh")
        form_cluster(machines)
        remaining = steps(PAGE)

        def carry_out(count: int) -> None:
            for _ in range(count):
                machines.carry_out(remaining.pop(0))

        def inspect(host: str, form: str) -> str:
            return engines[host].docker("inspect", "-f", form, "shop-server-1").strip()

        def met(count: int, *, last: str) -> list[list[str]]:
            """Carry out the next commands. Return the answers of each client, without immediate repetitions."""
            firsts = [len(client.answers) for client in clients]
            carry_out(count)
            ends = {client: len(client.answers) + 4 for client in clients}
            until(lambda: all(len(client.answers) >= end for client, end in ends.items()), "the clients go on")
            found = [client.answers[first:] for client, first in zip(clients, firsts, strict=True)]
            assert all(answers[-4:] == [last] * 4 for answers in found), found
            return [[answer for answer, _ in groupby(answers)] for answers in found]

        carry_out(2)
        places = {inspect(host, "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}") for host in HOSTS}
        assert len(places) == 1, "the hosts are twins"
        address = address_of_vip(machines)
        clients = [stack.enter_context(closing(Client(netns, address))) for netns in namespaces.values()]

        assert [set(answers) for answers in met(1, last="2")] == [{"1", "2"}] * 2
        untouched = inspect("host2", "{{.Id}}")
        assert met(1, last="2") == [["2"]] * 2, "no client meets the bad image"
        assert inspect("host1", "{{.Config.Image}} {{.State.Health.Status}}") == "shop:2 healthy"
        assert inspect("host2", "{{.Id}}") == untouched

        assert met(2, last="2") == [["2"]] * 2, "green only stands by"
        assert met(2, last="4") == [["2", "4"]] * 2, "a client that has met green never meets blue again"
        assert met(3, last="4") == [["4"]] * 2
        assert remaining == []
        assert [set(client.answers) for client in clients] == [{"1", "2", "4"}] * 2
