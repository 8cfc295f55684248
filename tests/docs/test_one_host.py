"""What the pages have one type on a single host, as it stands there.

They cover the command line, doctor, files, pushed documents and the service.
"""

from pathlib import Path

import pytest

from tests.support.machines import Machines
from tests.support.pages.one_host import WORDS, one_host


@pytest.mark.kernel(timeout=1200)
def test_the_documented_steps_work(tmp_path: Path) -> None:
    with Machines(["web1", "web2"], tmp_path, WORDS) as machines:
        one_host(machines)
