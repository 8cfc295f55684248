"""A real kernel's full tables void checks. The limits are global, so this test has a guest kernel to itself."""

import sys

import pytest

from pyminuteman.testing.kernel_guest import GuestUnavailableError, run_in_guest
from tests.support.systemd import ROOT
from tests.support.tools import missing

pytestmark = pytest.mark.quiet


def test_full_tables_void_checks_and_a_busy_one_does_not() -> None:
    try:
        done = run_in_guest([sys.executable, "-B", "-m", "tests.support.full_tables"], timeout=120, cwd=str(ROOT), rw=[])
    except GuestUnavailableError as error:
        missing(str(error))
    assert done.returncode == 0, done
