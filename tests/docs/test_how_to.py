"""The tutorial and the pages for operators, carried out from their text.

Every command runs on machines that are namespaces, with the kernel's own IPVS.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.machines import Machines
from tests.support.pages.operating import WORDS, begin, halves, operate

pytestmark = pytest.mark.kernel(timeout=1200)


def test_the_documented_steps_work(tmp_path: Path) -> None:
    with Machines(["web1", "web2", "web3"], tmp_path, WORDS) as machines:
        begin(machines)
        operate(machines)
        for step in halves()[1]:
            machines.carry_out(step)
