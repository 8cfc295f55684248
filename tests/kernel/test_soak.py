"""One seed of the soak's schedule for hosts. See docs/internals/soak.md."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from pyminuteman.testing.pytest_kernel import require_guest
from tests.support.sites.soak_seed import SEED, STEPS

pytestmark = pytest.mark.quiet

ROOT = Path(__file__).parents[2]


def test_after_repairs_and_changes_a_host_is_like_a_freshly_started_one(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    require_guest(request.config)
    path = tmp_path / "summary.json"
    command = [sys.executable, "-m", "tests.soak", "--schedule=hosts", f"--seed={SEED}", f"--steps={STEPS}", f"--json={path}"]
    command.append("--nodes=1")  # a second daemon would double the time
    done = subprocess.run(
        command, cwd=ROOT, env=os.environ | {"PMM_UML_SKIPS_WAITS": "1"}, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    summary = json.loads(path.read_text())
    assert summary["steps"] >= STEPS
    assert summary["comparisons"] >= summary["nodes"]
    assert summary["uninstalls"] == summary["nodes"]
