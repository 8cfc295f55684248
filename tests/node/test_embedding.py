"""What a node asks of the program around it, and what it leaves alone."""

import gc
import logging
import signal
import subprocess
import sys
from pathlib import Path

from pyminuteman import VIP, Backend, open_node
from pyminuteman.testing.fake_kernel import FakeKernel

WEB = VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 8080)])


def test_signals_logging_and_the_collector_stay_as_the_program_has_them():
    def affairs():
        loggers = [logging.getLogger(name) for name in ("", "pyminuteman")]
        wakeup = signal.set_wakeup_fd(-1)
        signal.set_wakeup_fd(wakeup)
        return (
            [signal.getsignal(number) for number in signal.valid_signals()],
            [(logger.level, logger.propagate, logger.handlers[:]) for logger in loggers],
            (wakeup, gc.get_threshold(), gc.isenabled(), sys.getswitchinterval()),
        )

    before, frozen = affairs(), gc.get_freeze_count()
    with open_node(kernel=FakeKernel()) as node:
        node.set_vips([WEB])
        assert affairs() == before
        assert gc.get_freeze_count() <= frozen


WITHOUT_EXTRAS = """
import sys
for name in "msgspec anyio httpx2 h11 starlette jinja2 click rich yaml dns".split():
    sys.modules[name] = None
from pyminuteman import VIP, Backend, open_node
from pyminuteman.testing.fake_kernel import FakeKernel
with open_node(name="web1", kernel=FakeKernel(), settings={"health": {"check": "http:/"}}) as node:
    events = node.events()
    node.set_vips([VIP.udp("198.18.0.1", 53, [Backend("10.0.0.5", 53)])])
    node.drain(node="web1")
    print(node.status().summary.verdict, node.members()[0].name, node.vips()[0].counts.in_, node.backends().gone)
    print(len(node.drains()), next(events).id, [name for name in sys.modules if name.startswith("pyminuteman.daemon")])
"""


def test_the_core_dependencies_are_enough():
    done = subprocess.run([sys.executable, "-c", WITHOUT_EXTRAS], capture_output=True, text=True, check=False, timeout=120)
    assert (done.stderr, done.stdout) == ("", "good web1 1 []\n1 1 []\n")


def test_a_relative_path_is_taken_from_the_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with open_node(kernel=FakeKernel(), state_directory="state"):
        assert Path("state/identity.json").exists()
