"""A plan asks the kernel for its schedulers, and refuses none that the kernel has."""

import pytest

from pyminuteman.ipvs import IPVSTable, NoSuchScheduler, Scope, Service
from pyminuteman.ipvs.schedulers import SCHEDULERS
from pyminuteman.testing.fake_kernel import FakeKernel


def test_the_kernel_decides_which_schedulers_there_are() -> None:
    with IPVSTable(scope=Scope.everything(), backend=FakeKernel(schedulers=["wrrr"])) as table:
        assert table.plan({Service.tcp("11.0.0.1", 80, scheduler="wrrr"): []})
        with pytest.raises(NoSuchScheduler, match="modprobe ip_vs_mh; if there is no such module, use the scheduler sh"):
            table.plan({Service.tcp("11.0.0.1", 80, scheduler="mh"): []}, strict=True)
        assert not table.snapshot()


@pytest.mark.parametrize("name", ["wrrr", "wlcc", "lbcl"])
def test_a_misspelled_scheduler_is_refused(name: str) -> None:
    with IPVSTable(scope=Scope.everything(), backend=FakeKernel()) as table, pytest.raises(NoSuchScheduler, match=name):
        table.plan({Service.tcp("11.0.0.1", 80): [], Service.tcp("11.0.0.2", 80, scheduler=name): []})


def test_the_kernel_is_not_asked_for_the_names_that_files_know() -> None:
    kernel = FakeKernel()
    with IPVSTable(scope=Scope.everything(), backend=kernel) as table:
        assert table.plan({Service.tcp("11.0.0.1", port, scheduler=name): [] for port, name in enumerate(SCHEDULERS, 1)})
        assert kernel.operations == 0
