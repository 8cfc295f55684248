"""The guest's part: it holds the daemon's IPVS table, and does nothing else.

``python -m benchmarks.scale.guest ADDRESSES`` takes the addresses of the hosts as JSON, and runs until it is killed.
"""

import json
import os
import socket
import sys
import threading

from benchmarks.headline import relay
from tests.support.cluster.owned_namespaces import run_lines


def main(text: str) -> None:
    run_lines([f"address add {relay.GUEST}/16 dev vec0", "link set vec0 up", "link set lo up"])
    namespaces = dict.fromkeys(json.loads(text), "/proc/self/ns/net")
    for port in (relay.PORT, relay.CONNTRACK_PORT):
        threading.Thread(target=relay.serve, args=(namespaces, port)).start()
    with socket.create_server((relay.GUEST, relay.PORT)):  # `booted` connects to it
        print(os.uname().release, flush=True)
        threading.Event().wait()


if __name__ == "__main__":
    main(sys.argv[1])
