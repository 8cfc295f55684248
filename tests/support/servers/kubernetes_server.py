"""A real Kubernetes API server for tests, on loopback, with an etcd of its own: ``tools/fetch_kubernetes.sh`` fetches it.

There is no controller and no node: tests write Services and EndpointSlices, as a controller would. RBAC is enforced.
"""

import json
import os
import shutil
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, Self

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from pyminuteman.testing.processes import wait_or_kill
from tests.support.servers.etcd_server import EtcdCluster, free_ports, why_no_etcd

ADMIN: Final = "admins-token"
"""The token of a user with all permissions."""
READER: Final = "readers-token"
"""The token of user ``minuteman``, who has no permissions until a test grants them."""
CLUSTER_IPS: Final = "10.96.0.0/16"
_READY_SECONDS: Final = 300.0
"""Start-up takes about 3 s on an idle host, and a minute in a guest."""
_STOP_SECONDS: Final = 20.0
_LOG_SHOWN: Final = 2000
_OPTIONS: Final = (
    "--bind-address=127.0.0.1",
    "--advertise-address=192.0.2.1",  # only recorded, never contacted
    "--endpoint-reconciler-type=none",
    f"--service-cluster-ip-range={CLUSTER_IPS}",
    "--authorization-mode=RBAC",
    "--service-account-issuer=https://kubernetes.default.svc",
    "--disable-admission-plugins=ServiceAccount",
    "--shutdown-watch-termination-grace-period=1s",  # or shutdown waits for all watches to end
)


def programs() -> Path:
    """Where ``kube-apiserver`` and ``kube-proxy`` are: $PMM_KUBERNETES, or in .cache beside this package."""
    named = os.environ.get("PMM_KUBERNETES")
    return Path(named) if named else Path(__file__).parents[3] / ".cache" / "kubernetes"


def why_no_kubernetes() -> str | None:
    """None when an API server can be started, else the reason."""
    if not (programs() / "kube-apiserver").exists():
        return "there is no Kubernetes API server here: make test-kubernetes fetches it"
    return why_no_etcd()


class KubernetesServer:
    """The API server, as a context manager. Clients connect to ``url`` and verify it with ``ca_file``."""

    def __init__(self, directory: Path, *, extra: tuple[str, ...] = ()) -> None:
        """``directory`` must exist; ``extra`` holds further server options."""
        self._directory = directory
        self._extra = extra
        self._process: subprocess.Popen[bytes] | None = None
        self._port = free_ports(1)[0]
        self._stack = ExitStack()
        self.etcd = EtcdCluster(directory)
        self.url = f"https://127.0.0.1:{self._port}"
        self.ca_file = directory / "certificates" / "apiserver.crt"

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.enter_context(self.etcd)
            (self._directory / "tokens").write_text(f"{ADMIN},admin,1,system:masters\n{READER},minuteman,2\n")
            (self._directory / "accounts.key").write_bytes(_new_key())
            stack.callback(self.stop)
            self.launch()
            self.wait_ready()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self._stack.close()

    def launch(self) -> None:
        """Start the server. Call it from the main thread: the server dies with the calling thread."""
        directory = self._directory
        files = [f"--cert-dir={directory}/certificates", f"--token-auth-file={directory}/tokens"]
        files += [
            f"--service-account-signing-key-file={directory}/accounts.key",
            f"--service-account-key-file={directory}/accounts.key",
        ]
        places = [f"--etcd-servers={self.etcd.urls[0]}", f"--secure-port={self._port}"]
        command = [str(programs() / "kube-apiserver"), *_OPTIONS, *files, *places, *self._extra]
        setpriv = shutil.which("setpriv")
        with (directory / "apiserver.log").open("ab") as log:
            self._process = subprocess.Popen(
                [setpriv, "--pdeathsig", "KILL", *command] if setpriv else command, stdout=log, stderr=log
            )

    def wait_ready(self) -> None:
        """Wait until the server is ready; RuntimeError if it exits or times out."""
        end = time.monotonic() + _READY_SECONDS  # noqa: TID251 - a driver
        while not self._is_ready():
            if self._process is None or self._process.poll() is not None or time.monotonic() > end:  # noqa: TID251
                written = (self._directory / "apiserver.log").read_text(errors="replace")[-_LOG_SHOWN:]
                raise RuntimeError(f"the Kubernetes API server did not get ready: {written}")
            time.sleep(0.05)

    def stop(self) -> None:
        """Stop the server. Its data stays in etcd."""
        if self._process is not None:
            self._process.terminate()
            wait_or_kill(self._process, _STOP_SECONDS)
            self._process = None

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """Make a request as the administrator and return its JSON; raises ``urllib.error.HTTPError`` if refused."""
        return json.loads(self._read(method, path, body))

    def _read(self, method: str, path: str, body: object = None) -> bytes:
        headers = {"authorization": f"Bearer {ADMIN}", "content-type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)  # noqa: S310 - of our own
        context = ssl.create_default_context(cafile=self.ca_file)
        with urllib.request.urlopen(request, timeout=30, context=context) as answer:  # noqa: S310
            return bytes(answer.read())

    def _is_ready(self) -> bool:
        try:
            # Until ready it has not loaded its roles and refuses requests. It creates its own Service later still.
            return self._read("GET", "/readyz") == b"ok" and bool(
                self.ask("GET", "/api/v1/namespaces/default/services/kubernetes")
            )
        except urllib.error.HTTPError as error:
            error.close()  # it is also the response
            return False
        except OSError, ValueError:
            return False


def _new_key() -> bytes:
    """Generate the signing key for service account tokens."""
    key = rsa.generate_private_key(65537, 2048)
    return key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
