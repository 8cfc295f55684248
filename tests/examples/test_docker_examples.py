"""The demo's container, and HAProxy as its page has it, on a real engine."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

sys.path.insert(0, str(Path(__file__).parents[2] / "examples"))

from functools import partial

from demo.tasks import PORT, Containers

from tests.support.documents import typed
from tests.support.servers.docker_engine import Dockerd, open_dockerd, why_no_dockerd
from tests.support.tools import needs, tool
from tests.support.waiting import until

pytestmark = [pytest.mark.servers, needs(why_no_dockerd())]

EXAMPLES = Path(__file__).parents[2] / "examples"
HOST = "10.0.0.1"
PUBLIC = "192.0.2.10"


@pytest.fixture(scope="module")
def engine() -> Iterator[Dockerd]:
    """On a host with these addresses."""
    with open_dockerd() as made:
        for address in (HOST, PUBLIC):
            subprocess.run([*made.inside, "ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
        yield made


def run(engine: Dockerd, directory: Path, command: str) -> str:
    """As it is typed on the engine's host."""
    done = subprocess.run(
        [*engine.inside, "sh", "-c", f"cd {directory} && {command}"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done
    return done.stdout


def vips(engine: Dockerd) -> Any:
    """What the source makes of the containers, by where clients ask; the backends' places."""
    words = f"{sys.executable} -m pyminuteman vips show -o json --source 'docker:?agent={HOST}'"
    found = json.loads(run(engine, EXAMPLES.parent, words))["vip"]
    return {vip["listen"]: [(row["address"], row["port"]) for row in vip["backend"]] for vip in found}


def test_the_container_of_the_demo_counts_what_it_answers(engine: Dockerd) -> None:
    containers = Containers(engine, "n4")
    for total in (3, 6):
        containers.start()
        for _ in range(3):
            assert run(engine, EXAMPLES, f"busybox wget -q -O - http://{HOST}:{PORT}/") == "n4"
        assert containers.end() == total


def test_haproxy(engine: Dockerd, tmp_path: Path) -> None:
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\nhaproxy:x:99:99::/var/lib/haproxy:/bin/false\n")
    (tmp_path / "etc/group").write_text("haproxy:x:99:\n")
    (tmp_path / "var/lib/haproxy").mkdir(parents=True)
    command = ["/bin/haproxy", "-f", "/usr/local/etc/haproxy/haproxy.cfg"]  # as in the image of that name
    engine.add_image("haproxy:lts", tmp_path, {tool("haproxy"): "bin/haproxy"}, command)
    # The engine allows a process fewer files than so many connections take.
    text = (EXAMPLES / "expose/haproxy/haproxy.cfg").read_text().replace("maxconn 20000", "maxconn 400")
    (tmp_path / "haproxy.cfg").write_text(text)
    run(engine, tmp_path, *typed(EXAMPLES / "expose/haproxy/README.md"))
    assert vips(engine) == {"tcp://198.18.0.9:80": [(HOST, 80)]}
    for address in (HOST, PUBLIC):
        ask = partial(subprocess.run, [*engine.inside, "busybox", "wget", "-O-", f"http://{address}/"], capture_output=True)
        until(lambda ask=ask: b"503" in ask().stderr, "HAProxy says that no VIP answers here")
    engine.remove_all()
