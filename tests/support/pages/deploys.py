"""Runs the program of the guide on deploys from Python, under load."""

import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.conftest import ROOT
from tests.support.sites.embedded_nodes import SECONDS

RELEASE = """
import os, socket, sys, threading, time
name, status, gate, port = sys.argv[1:]
while not os.path.exists(gate):
    time.sleep(0.1)

def answer(client):
    with client:
        if request := client.recv(999):
            time.sleep(0 if b"/health" in request else 0.2)  # so that requests are under way when a drain begins
            client.sendall(f"HTTP/1.0 {status} X\\r\\n\\r\\n{name}".encode())

with socket.create_server(("", int(port))) as server:
    while True:
        threading.Thread(target=answer, args=server.accept()[:1]).start()
"""


def code_of_the_page(directory):
    (code,) = re.findall(r"(?ms)^```python\n(.*?)^```$", (ROOT / "docs/how-to/deploy-from-python.md").read_text())
    return code.replace("/run/", f"{directory}/")


def listening(hosts):
    """The number of servers on host 0."""
    with hosts.spaces.inside(0):
        sockets = Path("/proc/thread-self/net/tcp").read_text()
    return sum(8000 < int(port, 16) < 8100 for port in re.findall(r":(\w{4}) 0+:0+ 0A", sockets))


def check_three_releases(hosts, start_program, *, vip, client_hosts, patience_seconds):
    """Have the program on host 0 deploy a good, a slow and a broken release, while each client sends requests.

    It is killed during a drain of the second deploy, and gets that release again.
    """
    directory, program = hosts.directory, start_program()
    (directory / "release.py").write_text(RELEASE)
    answers, stopping = [], threading.Event()

    def release(name, status, gate):
        program.stdin.write(f"{sys.executable} -S {directory}/release.py {name} {status} {gate}\n".encode())
        program.stdin.flush()

    def results():
        # The first server of all may be checked before it listens. The warning "failed_open" is no result of a deploy.
        return re.findall(r"(?m)^(?:deployed|failed:|stopping).*", hosts.log(0))

    def load(host):
        while not stopping.is_set():
            answers.append(hosts.who(host, vip).removeprefix("HTTP/1.0 200 X\r\n\r\n"))

    def more_requests():
        count = len(answers)
        hosts.until(lambda: len(answers) > count + 30)

    release("first", 200, directory)
    hosts.until(lambda: results() and list(hosts.weights(1).values()) == [1, 1] and hosts.who(1, vip).endswith("first"))
    with ThreadPoolExecutor(len(client_hosts)) as clients:
        loads = clients.map(load, client_hosts)
        try:
            with hosts.connect(1, vip) as lingering:
                release("slow", 200, directory / "gate")
                hosts.until(lambda: len(hosts.weights(1)) == 3)
                more_requests()
                (directory / "gate").touch()
                hosts.until(lambda: "slow" in answers)
                for _ in range(4):
                    more_requests()
                assert results() == ["deployed"], "the other host still has a connection to the first release"
                assert start_program().wait(SECONDS) == 1
                assert results() == ["failed: this program is already running"]
                program.kill()
                program.wait(SECONDS)
                program = start_program()
                release("slow", 200, directory / "gate")
                more_requests()
                lingering.sendall(b"?")
                assert lingering.recv(99).endswith(b"first")
            hosts.until(lambda: len(results()) == 1)
            release("broken", 500, directory)
            hosts.until(lambda: len(results()) == 2)
            more_requests()
        finally:
            stopping.set()
        list(loads)
    assert set(answers) == {"first", "slow"}
    assert set(answers[-30:]) == {"slow"}
    assert results()[0] == "deployed"
    assert re.match(rf"failed: \S+:80\d\d is not ready after {patience_seconds} s: .*500", results()[1])
    check_that_no_server_is_left_behind(hosts, program)


def check_that_no_server_is_left_behind(hosts, program):
    hosts.until(lambda: listening(hosts) == 2)
    program.stdin.write(b"stop\n")
    program.stdin.close()
    assert program.wait(SECONDS) == 0, hosts.log(0)
    hosts.until(lambda: listening(hosts) == 0)
