"""Every block of Python in the library's guides is a program that runs as it stands, on a real kernel."""

import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from pyminuteman.kv import open_store
from pyminuteman.membership import Keyring, load_key_file, open_membership
from tests.conftest import ROOT
from tests.support.balanced_host import Server
from tests.support.cluster.owned_namespaces import run_lines

pytestmark = pytest.mark.quiet

PAGES = [ROOT / "docs/library.md", ROOT / "docs/table.md", ROOT / "docs/membership.md", ROOT / "docs/library-parts.md"]
CONNECT = """
import socket
with socket.create_connection(("203.0.113.1", 80), 10) as client:
    client.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
    print(client.recv(15).decode())
"""


def run(code: str) -> str:
    code += "".join(f"\n{name}()" for name in re.findall(r"(?m)^def (test_\w+)", code))
    code = f"import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n{code}"
    with subprocess.Popen(
        [sys.executable, "-c", code, "10.0.0.5"], cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as program:
        try:
            first = program.stdout.readline()
            if is_endless := "# until Ctrl-C" in code:
                program.send_signal(signal.SIGINT)
            rest, errors = program.stdout.read(), program.stderr.read()
            assert program.wait(60) == (-signal.SIGINT if is_endless else 0), errors
            errors = re.sub(r"(?m)^(failed_open|backend_out): .*\n", "", errors)  # nor do the examples' backends
            assert errors.endswith("\nKeyboardInterrupt\n") if is_endless else errors == "", errors
        finally:
            program.kill()
    return first + rest


def test_the_first_example_of_the_membership_prints_what_the_page_shows() -> None:
    page = (ROOT / "docs/membership.md").read_text(encoding="utf-8")
    code, shown, *_ = re.findall(r"(?ms)^```\w+\n(.*?)^```$", page)
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60)
    assert (done.stdout, done.stderr) == (shown, "")


@pytest.mark.kernel
def test_every_block_runs_as_pasted(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    addresses = [f"address add 10.0.0.{number}/24 dev eth0" for number in (5, 6)]
    run_lines(["link add eth0 type dummy", *addresses, "link set eth0 up", "link set lo up"])
    request.addfinalizer(Server(socket.create_server(("", 8080)), "HTTP/1.0 200 OK\r\n\r\n").close)
    page = "".join(path.read_text(encoding="utf-8") for path in PAGES)
    page = page.replace("/etc/app", str(tmp_path / "etc")).replace("/var/lib/app", str(tmp_path / "state"))
    page = re.sub(r"(?ms)^## In a web server$.*?(?=^## )", "", page)  # test_library_web_servers.py runs it
    blocks = re.findall(r"(?ms)^```python\n(.*?)^```$", page)
    assert len(blocks) == page.count("```python")
    outputs = []
    for block in blocks:
        if "HostSetup" in block:  # its VIP works, with a backend on this host
            assert run(block + CONNECT) == "HTTP/1.0 200 OK\n"
            subprocess.run(["ipvsadm", "-C"], check=True)
        elif "open_store" in block:
            keyring = Keyring(load_key_file(tmp_path / "etc/cluster.key"), cluster="minuteman")
            with open_membership(name="web2", bind="10.0.0.6", keyring=keyring) as contact, open_store(contact):
                outputs.append(run(block))
        elif "AsyncDaemonClient" not in block:  # tests/api/test_async_client.py runs it, where there is a daemon to ask
            outputs.append(run(block))
            if re.search(r"Scope\.networks|save_key_file", block):
                run(block)  # a second run finds what the first has left
            subprocess.run(
                ["sh", "-c", "ipvsadm -C; rm -rf /run/pyminuteman /run/minuteman"], check=True
            )  # each is a new reader's first
    single, named, status, _, cluster, refused, _, _, table, drained, statistics, *rest = outputs
    _, _, membership, tags, store, source, health = rest
    assert single == "All is well: 1 VIP, 1 node\n"
    assert re.match(r"web\.shop\.\S+ \['198\.19\.", named)
    assert "running" in status
    assert cluster
    assert re.match(r"backend 127\.0\.0\.1:8080 of tcp://10\.200\.0\.1:80, .* is refused: ", refused)
    assert "tcp://10.200.0.1:80 ['10.0.0.5 is in']" in refused
    assert table.startswith("-A -t 203.0.113.1:80 -s wlc\n-a -t 203.0.113.1:80 -r 10.0.0.5:8080 -m -w 2\n")
    assert re.search(r"True \((<Destination [^>]+>(, )?){3}\)\n", table)
    assert drained == "['10.0.0.6']\n"
    assert (membership.splitlines()[0], store) == ("[]", "[b'1.4']\n")
    assert statistics == "0 0\n10.0.0.5 1 0\n"
    assert tags == "{'zone': 'east'}\n"
    assert source.startswith("tcp://198.18.0.1:443 ['10.0.0.5:8443', ")
    assert health == "web1 is healthy\n"
