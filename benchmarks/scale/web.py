"""The backends of HTTP and HTTPS checks: one HAProxy that answers every request itself."""

import socket
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks.scale.backends import SERVER, add_routes
from benchmarks.scale.plan import OPEN_PORT, VICTIM_PORTS, WEB_NAME, WebCheck
from tests.support.cluster.cluster_namespaces import ClusterNamespaces

CERTIFICATE = "server.pem"
_START_SECONDS = 20


def start_web_server(check: WebCheck, hosts: ClusterNamespaces, directory: Path) -> dict[int, Callable[[], None]]:
    """Returns, by port, what kills a victim. The server ends with the hosts."""
    add_routes(hosts)
    certificate, control = directory / CERTIFICATE, directory / "server.sock"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    command += ["-subj", f"/CN={WEB_NAME}", "-addext", f"subjectAltName=DNS:{WEB_NAME}"]
    subprocess.run([*command, "-keyout", f"{certificate}.key", "-out", certificate], check=True, capture_output=True)
    lines = ["global", "  nbthread 1", "  maxconn 1500", f"  stats socket {control} level admin"]
    lines += ["defaults", "  mode http", "  timeout client 5s"]
    for port in (OPEN_PORT, *VICTIM_PORTS):
        lines += [f"frontend port{port}", f"  bind :{port} backlog 4096" + (f" ssl crt {certificate}" if check.is_tls else "")]
        # The body differs each time, as that of many real servers does.
        lines += ['  http-request return status 200 content-type text/plain lf-string "request %rt: status ok"']
    (directory / "server.cfg").write_text("\n".join(lines) + "\n")
    hosts.start(SERVER, ["haproxy", "-db", "-q", "-f", str(directory / "server.cfg")])
    deadline = time.perf_counter() + _START_SECONDS
    while not control.exists():
        if time.perf_counter() > deadline:
            raise RuntimeError("the web server did not start")
        time.sleep(0.02)
    return {port: partial(_tell, control, f"shutdown frontend port{port}") for port in VICTIM_PORTS}


def _tell(control: Path, command: str) -> None:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(_START_SECONDS)
        sock.connect(str(control))
        sock.sendall(f"{command}\n".encode())
        if answer := sock.recv(1024).strip():  # it says nothing if it has obeyed
            raise RuntimeError(f"the web server refused '{command}': {answer.decode()}")
