"""The Kubernetes page on a host outside the cluster, as typed, up to the first request.

Step 1 needs a real API server, so it is in tests/sources/kubernetes. Here the host reads a double of the API.
"""

import json
import sys
from pathlib import Path

import pytest
import trio

from tests.conftest import ROOT
from tests.support.documents import Step, typed
from tests.support.kubernetes_clusters import DoubleCluster, block, endpoints, service
from tests.support.machines import Machines
from tests.support.servers.kubernetes_server import READER

PAGE = ROOT / "docs/sources/kubernetes.md"
POD = "ip address add 10.244.0.5/32 dev lo; echo 'from the pod' > /srv/metrics; systemctl start web"


async def serve_api() -> None:
    """Serve a cluster with its DNS Service, and leave the kubeconfig where step 1 does."""
    async with DoubleCluster().serving() as cluster:
        await cluster.let_in(may_read=True)
        dns = service("kube-dns", ports={"": 9153}, clusterIP="10.96.0.10")
        await cluster.fill(dns, endpoints("kube-dns", {"10.244.0.5": "ready"}))
        kubeconfig = {
            "current-context": "a",
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
            "clusters": [{"name": "a", "cluster": {"server": cluster.url}}],
            "users": [{"name": "a", "user": {"token": READER}}],
        }
        await trio.Path("minuteman.kubeconfig").write_text(json.dumps(kubeconfig))
        sys.stderr.write("serving\n")
        await trio.sleep_forever()


@pytest.mark.kernel
def test_a_host_outside_the_cluster_reaches_a_service(tmp_path: Path) -> None:
    with Machines(["node", "host"], tmp_path, {"10.0.0.": "10.61.0."}) as machines:
        machines.prepare("node", POD)
        with machines.running("host", "python -m tests.docs.test_kubernetes_page", "^serving"):
            machines.prepare("host", f"cat > /etc/minuteman/config.toml <<'END'\n{block('toml')}END")
            for command in (*typed(PAGE, "2. Give the host routes to the pods"), *typed(PAGE, "3. Start the daemon")):
                machines.prepare("host", command)
            (request,) = typed(PAGE, "4. Make a request")
            machines.carry_out(Step(0, "", "host", request, ("from the pod",)))


if __name__ == "__main__":
    trio.run(serve_api)
