"""A VIP with ``slow_start`` keeps its scheduler. Only a kernel with several processors refuses connections during a change."""

import contextlib
import threading
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.support.balanced_host import FIRST, HOST, SECOND, SIZE, BalancedHost
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.patience import PATIENT_DAEMONS
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

PORT = 8000
BOTH = [f"n{FIRST}", f"n{SECOND}"]


def test_the_scheduler_stays_and_nobody_is_refused_while_a_backend_leaves_and_returns(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(DaemonCluster(SIZE, tmp_path, settings=PATIENT_DAEMONS, ipv6=True))
        host, table = BalancedHost(cluster, stack), stack.enter_context(cluster.table(HOST))
        for node in (FIRST, SECOND):
            host.serve(node, 4, PORT)
        # A second chance would hide a refusal. With rr, the scheduler used to return as soon as a slow start ended.
        host.claim(4, PORT, (FIRST, SECOND), 'scheduler = "rr"\nslow_start = 2\nsecond_chance = false')
        cluster.start([HOST])
        until(lambda: host.who(4, PORT) == BOTH, "both backends answer", 120)

        answers: Counter[str] = Counter()
        schedulers: set[str] = set()
        is_over = threading.Event()

        def load() -> None:
            while not is_over.wait(0.002):
                answers.update(host.who(4, PORT))
                schedulers.update(service.scheduler for service in table)

        def second() -> Any:
            return cluster.ask(HOST, "/v1/backends")["vips"][0]["backends"][1]

        backend = {"backend": f"{host.address(SECOND, 4)}:{PORT}"}
        client = threading.Thread(target=load)
        client.start()
        try:
            for _ in range(3):
                cluster.post(HOST, "/v1/drain", backend)
                until(lambda: second()["state"] == "held", "the backend is drained")
                cluster.post(HOST, "/v1/undrain", backend)
                until(lambda: second()["slow_start_percent"], "its slow start begins")
                until(lambda: second()["slow_start_percent"] is None, "its slow start ends")
        finally:
            is_over.set()
            client.join()
        assert sorted(answers) == BOTH, answers
        assert schedulers == {"wrr"}
