"""MariaDB blocks a host after 100 connections in a row that say nothing. The default check and the probes never cause that."""

import subprocess

import pytest
import trio

from pyminuteman.controller.backends.probes.schedule import Probe
from pyminuteman.controller.backends.watchers.prober import check_of
from pyminuteman.health.options import HealthConfig
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import attempt
from pyminuteman.health.targets import target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import Backend
from tests.support.host_namespaces import own_namespace
from tests.support.tls_servers import running
from tests.support.tools import tool
from tests.support.waiting import until

pytestmark = [pytest.mark.servers, pytest.mark.concurrent]

SERVER = Backend("10.77.0.1", 3306)
# MariaDB counts errors only for a client that is not on loopback, and whose address has a name or is known to have none.
WITH_HOSTS_FILE = 'mount --bind "$0" /etc/hosts && exec "$@"'


def results(check, count):
    async def repeat():
        return {(await attempt(check, 30)).result for _ in range(count)}

    return trio.run(repeat)


def check_by(health):
    return target_of(health.default_check, health, SERVER, Protocol.TCP).check


def test_the_default_check_never_gets_the_host_blocked_and_notices_a_dead_server(tmp_path):
    server, client = tool("mariadbd", "mariadb-server"), tool("mariadb", "mariadb-server")
    (tmp_path / "hosts").write_text(f"127.0.0.1 localhost\n{SERVER.address} client.test\n")
    (tmp_path / "data").mkdir()
    options = ["--no-defaults", "--user=root", f"--datadir={tmp_path}/data", "--innodb-log-file-size=4M"]
    install = [tool("mariadb-install-db", "mariadb-server"), *options, "--auth-root-authentication-method=normal"]
    subprocess.run([*install, "--skip-test-db"], capture_output=True, check=True, timeout=300)
    command = ["unshare", "--mount", "sh", "-c", WITH_HOSTS_FILE, tmp_path / "hosts", server, *options, "--socket=socket"]

    def ask(statement, host="127.0.0.1", user="root"):
        words = [client, "--no-defaults", "-N", "-h", host, "-P", "3306", "-u", user, "-e", statement]
        done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=60)
        return (done.stdout or done.stderr).strip()

    def aborted():
        return int(ask("SHOW GLOBAL STATUS LIKE 'Aborted_connects'").split()[1])

    with own_namespace():
        subprocess.run([tool("ip", "iproute2"), "address", "add", SERVER.address, "dev", "lo"], check=True)
        with running(*command, log=tmp_path / "log") as process:
            until(lambda: ask("SELECT @@max_connect_errors") == "100", (tmp_path / "log").read_text, seconds=120)
            assert ask("CREATE USER app") == ""
            default, probe = check_by(HealthConfig()), Probe(SERVER.key, None, SERVER.key, 0.0, 1.0)
            assert results(default, 300) == results(check_of(probe), 300) == {Result.PASSED}
            assert ask("SELECT 'in'", SERVER.address, "app") == "in"
            assert aborted() < 30, "none, unless this process was stalled for 200 ms in the middle of a check"

            def is_blocked():
                assert results(check_by(HealthConfig(check="tcp")), 120) == {Result.PASSED}
                until(lambda: aborted() >= 100)
                return "is blocked" in ask("SELECT 'in'", SERVER.address, "app")

            until(is_blocked, "complete connections get the host blocked")
            process.kill()
            process.wait()
            assert results(default, 1) == {Result.REFUSED}
