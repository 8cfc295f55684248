"""A program ends at once, although Python has stopped one of its daemon threads in a call of a table."""

import subprocess
import sys

from pyminuteman.ipvs.turns import WAIT_SECONDS

# The callback has globals of its own, because a stopped thread would keep the program's objects alive through them.
PROGRAM = """
import threading
from pyminuteman import IPVSTable, Scope, Service
from pyminuteman.testing.fake_kernel import FakeKernel

class Balancer:
    def __init__(self):
        self.table = IPVSTable(scope=Scope.everything(), backend=FakeKernel())

    def __del__(self):
        self.table.close()
        print("closed", flush=True)

balancer, inside = Balancer(), threading.Event()
stay = eval("lambda *_: (inside.set(), never.wait())", {"inside": inside, "never": threading.Event()})
desired = {Service.tcp("198.18.0.1", 80): []}
threading.Thread(target=balancer.table.converge, args=[desired], kwargs={"progress": stay}, daemon=True).start()
inside.wait()
"""


def test_a_finalizer_closes_the_table_without_waiting_for_that_call() -> None:
    command = [sys.executable, "-c", PROGRAM]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=WAIT_SECONDS / 2)
    assert (done.stdout, done.stderr) == ("closed\n", "")
