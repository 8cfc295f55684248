"""The real image, and its page as typed. It takes root, some minutes, and packages from the network.

`make test-install` runs this; by its name `make test` does not collect it. No registry is asked: the base is bootstrapped here.
A guest has no network, so one engine builds the image on this machine, and another runs it in the guest, where this file is the
program.
"""

import json
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from benchmarks.sources.engine_restart import two_hosts
from pyminuteman.testing.pytest_kernel import require_guest
from tests.packaging.conftest import ROOT, copy_python, run
from tests.support.containment import online
from tests.support.documents import typed
from tests.support.servers.docker_engine import why_no_dockerd
from tests.support.tools import needs, tool
from tests.support.waiting import until

pytestmark = needs(why_no_dockerd())

PAGE = ROOT / "docs/how-to/run-in-a-container.md"
AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
SECONDS = 180.0
# An engine needs CAP_NET_ADMIN, and one without a bridge deletes docker0. So it stays in an empty network, and runc gets the
# machine's. A container without a namespace in its config.json inherits that of runc (OCI runtime specification).
RUNTIME = """#!/bin/sh -e
for word; do
    if [ "$before" = --bundle ]; then
        config=$({jq} 'del(.linux.namespaces[] | select(.type == "network"))' "$word/config.json")
        printf '%s' "$config" >"$word/config.json"
    fi
    before=$word
done
exec {online} runc "$@"
"""
HOST = """
mkdir /run/upper /run/work /run/lib
mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
mount --bind /run/lib /var/lib
rm -rf /etc/minuteman
echo cluster.insecure = true >/run/bare.toml
ip link add uplink type dummy && ip link set uplink up
ip address add 192.0.2.10/24 dev uplink
ip route add default via 192.0.2.1
"""


@contextmanager
def builder(directory: Path) -> Iterator[list[str]]:
    """The prefix for commands of an engine that cannot change this machine's network. Only its containers run there."""
    address, log = f"unix://{directory}/d.sock", directory / "log"
    runtime = directory / "runtime"
    runtime.write_text(RUNTIME.format(online=shlex.join(online()), jq=tool("jq")))
    runtime.chmod(0o755)
    settings = {"runtimes": {"online": {"path": str(runtime)}}, "default-runtime": "online"}
    (directory / "daemon.json").write_text(json.dumps(settings))
    options = "--bridge none --iptables=false --ip-forward=false --storage-driver vfs --default-ulimit nofile=1024:1024"
    places = f"-H {address} --config-file {directory}/daemon.json --data-root {directory}/data"
    places += f" --exec-root /run/builder --pidfile {directory}/pid"
    script = f"[ ! -d /etc/docker ] || mount -t tmpfs none /etc/docker; exec dockerd {options} {places}"
    apart = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    with log.open("wb") as output, subprocess.Popen([*apart, "sh", "-ec", script], stdout=output, stderr=output) as process:
        try:
            until(lambda: "API listen" in log.read_text(), log.read_text, SECONDS)
            yield ["env", f"DOCKER_HOST={address}", "DOCKER_BUILDKIT=0"]  # BuildKit would not use that runtime
        finally:
            process.kill()
    run("rm", "-rf", "--one-file-system", directory / "data")


def build(directory: Path, base: Path) -> Path:
    """Return the archive of the image."""
    with builder(directory) as engine:
        environment = "ENV PIP_CERT=/etc/authorities.crt PATH=/opt/python/bin:/usr/local/bin:/usr/sbin:/usr/bin"
        run(*engine, "docker", "import", "--change", environment, base, "base")
        run(*engine, "make", "image", "BASE=base", "ARGS=--network=host")
        run(*engine, "docker", "save", "--output", directory / "image.tar", "minuteman")
    return directory / "image.tar"


def test_the_documented_steps_work(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> None:
    require_guest(request.config)
    directory = tmp_path_factory.mktemp("image")
    trust = f"--customize-hook=upload {AUTHORITIES} /etc/authorities.crt"  # an index of packages may be a local mirror
    run(*online(), tool("mmdebstrap"), "--variant=apt", "--dpkgopt=force-unsafe-io", trust, "trixie", directory / "base.tar")
    copy_python(directory / "opt/python")
    run("tar", "--append", "--file", directory / "base.tar", "--directory", directory, "./opt/python")
    image = build(directory, directory / "base.tar")
    # The guest keeps the image, and a copy for each container, in its memory.
    guest = [sys.executable, "-m", "pyminuteman.testing.kernel_guest", "--mem", "8G", "--timeout", "900"]
    run(*guest, "--rw", directory, "--rw", ROOT, "--", sys.executable, "-m", __name__, image)


def follow_the_page(image: str) -> None:
    with two_hosts(Path(tempfile.mkdtemp())) as (_, engine):

        def shell(command: str, code: int = 0) -> str:
            if subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode:
                command = command.replace("docker compose", f"COMPOSE_HTTP_TIMEOUT={SECONDS:.0f} docker-compose")
            words = [*engine.inside, "sh", "-ec", f"cd {ROOT}; exec 2>&1; {command}"]
            done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
            sys.stdout.write(f"# {command}\n{done.stdout}")
            sys.stdout.flush()
            assert done.returncode == code, done.returncode
            return done.stdout

        def wait_for(name: str) -> None:
            ask = "docker exec client wget -q -O - http://web || true"
            until(lambda: shell(ask) == name, lambda: shell("docker logs minuteman"), SECONDS)

        make, *modules_and_sysctls, init, start, status, keep_down, leave, wait = typed(PAGE)
        assert make == "make image"
        shell(f"{HOST}\ndocker load --input {image}")
        bare = shell("docker run --rm -v /run/bare.toml:/etc/minuteman/config.toml minuteman", 78)
        assert re.findall(r"ERROR .* Add (--\S+)", bare) == ["--volume", "--network", "--cap-add"]
        advice = shell(init)
        assert re.search(r"ERROR .*sysctl -w net.ipv4.vs.conntrack=1", shell(init.replace("init --docker", "run"), 78))
        run("modprobe", "ip_vs")  # the guest's modules are under /run, and the engine has another /run
        for command in (*modules_and_sysctls, start):
            shell(command.removeprefix("modprobe ip_vs && "))
        server, zone = re.findall(r"dns(?:_search)?: \[?([^\s,]+)", advice)
        engine.run("first", {"minuteman.name": "web"}, "-p", "80")
        engine.run("client", {}, "--dns", server, "--dns-search", zone, "--dns-opt", "ndots:1")
        wait_for("first")
        assert "table inet minuteman {" in shell("nft list ruleset"), "this machine's nft may be older than the image's"
        shell(
            "docker exec minuteman nft 'add table inet host; add set inet host banned { type ipv4_addr; }'"
        )  # as a new host does
        assert f"names: answered at {server}:53\n  web.{zone}\n" in shell(status)

        address = re.findall(r" at (\S+)", shell("docker exec minuteman minuteman backends"))[0]
        assert shell("docker stop minuteman >/dev/null; docker wait minuteman") == "0\n"
        assert shell(f"docker exec client wget -q -O - http://{address}") == "first"
        shell(f"docker rm minuteman; {start}")
        engine.run("second", {"minuteman.name": "web"}, "-p", "80")
        wait_for("second")  # so the new container has taken the old one's service for its own
        assert "iptables is used" not in shell(status)

        shell(f"{keep_down}; {leave}")
        assert shell(wait) == "6\n"
        engine.remove_all()


if __name__ == "__main__":
    follow_the_page(sys.argv[1])
