"""Which services of the kernel a reconciler may change, across races, restarts and a damaged ledger."""

from pathlib import Path

import pytest
import trio

from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.own_ports import OwnPorts
from pyminuteman.ipvs import Destination, Service, ServiceKey
from pyminuteman.ipvs.records import Command
from pyminuteman.sources.base import SourceState
from tests.controller.kernel_rig import API, WEB, Kernel, Rig, reconciling, vip
from tests.support.virtual_time import on_virtual_clock, running
from tests.support.waiting import until_async

OUTSIDE = ServiceKey.tcp("12.0.0.1", 80)


def add_foreign(kernel: Kernel, *keys: ServiceKey) -> None:
    for key in keys:
        service = Service.tcp(key.address, key.port, scheduler="rr")
        kernel.carry_out(Command.ADD_SERVICE, service.packed)
        kernel.carry_out(Command.ADD_DESTINATION, service.packed, Destination("10.0.0.99", 80).packed)


@pytest.mark.parametrize(
    ("adopt", "web", "api"), [("no", {99: 1}, {99: 1}), ("desired", {1: 1}, {99: 1}), ("everything", {1: 1}, None)]
)
@on_virtual_clock
async def test_only_what_is_adopted_is_changed(adopt: str, web: dict[int, int], api: dict[int, int] | None) -> None:
    async with reconciling(adopt=adopt, max_loss_percent=100) as rig:
        add_foreign(rig.kernel, WEB, API, OUTSIDE)
        await rig.apply(vip(WEB, 1), vip(OUTSIDE, 1))
        await trio.sleep(2)
        assert [rig.kernel.weights(key) for key in (WEB, API, OUTSIDE)] == [web, api, {99: 1}]
        assert rig.reconciler.status.foreign == ((WEB,) if adopt == "no" else ())
        assert set(await rig.reconciler.statistics()) == rig.reconciler.served == (set() if adopt == "no" else {WEB})


@on_virtual_clock
async def test_a_service_that_another_program_adds_just_before_us_stays_its_own() -> None:
    async with reconciling(on_exit="flush") as rig:
        rig.kernel.before_execute.append(lambda: add_foreign(rig.kernel, WEB))
        await rig.apply(vip(WEB, 1), vip(API, 1))
        assert (rig.kernel.weights(), rig.kernel.weights(API)) == ({99: 1}, {1: 1})
        assert (rig.reconciler.status.foreign, rig.reconciler.status.error, rig.ledger.keys) == ((WEB,), "", {API})
    assert (rig.kernel.weights(), rig.kernel.weights(API)) == ({99: 1}, None)


@pytest.mark.parametrize(("boot", "weights"), [("first", {1: 1, 2: 1}), ("second", {1: 1})])
@on_virtual_clock
async def test_services_stay_ours_across_a_restart_but_not_a_reboot(tmp_path: Path, boot: str, weights: dict[int, int]) -> None:
    kernel = Kernel()
    async with reconciling(kernel, Ledger(tmp_path / "ledger", boot="first")) as rig:
        await rig.apply(vip(WEB, 1))
    async with reconciling(kernel, Ledger(tmp_path / "ledger", boot=boot)) as rig:
        await rig.apply(vip(WEB, 1, 2))
    assert kernel.weights() == weights


@on_virtual_clock
async def test_after_damage_to_the_ledger_only_an_identical_service_is_ours(tmp_path: Path) -> None:
    async with reconciling() as before:
        await before.apply(vip(WEB, 1), vip(API, 1))
    async with reconciling(before.kernel) as rig:
        await rig.apply(vip(WEB, 1))
        assert rig.reconciler.status.foreign == (WEB,), "an intact ledger is believed"
    (tmp_path / "ledger").write_text("{")
    async with reconciling(before.kernel, Ledger(tmp_path / "ledger", boot="")) as rig:
        await rig.apply(vip(WEB, 1), vip(API, 1, 2))
        assert (rig.ledger.keys, rig.reconciler.status.foreign, rig.kernel.weights(API)) == ({WEB}, (API,), {1: 1})
        assert rig.reconciler.status.error


@on_virtual_clock
async def test_without_a_writable_ledger_nothing_is_added_and_the_rest_is_maintained(tmp_path: Path) -> None:
    directory = tmp_path / "state"
    directory.mkdir()
    async with reconciling(None, Ledger(directory / "ledger", boot="")) as rig:
        await rig.apply(vip(WEB, 1))
        directory.rename(tmp_path / "away")
        directory.touch()
        await rig.apply(vip(WEB, 1, 2), vip(API, 1))
        assert (rig.kernel.weights(), rig.kernel.weights(API)) == ({1: 1, 2: 1}, None)
        assert rig.reconciler.status.error
        directory.unlink()
        directory.mkdir()
        await until_async(lambda: rig.kernel.weights(API) == {1: 1})
    assert Ledger(directory / "ledger", boot="").keys == {WEB, API}


@on_virtual_clock
async def test_leftover_own_ports_stay_until_every_source_has_been_read() -> None:
    async with reconciling() as before:
        await before.apply(vip(WEB, 1))
    rig = Rig(before.kernel, before.ledger, max_loss_percent=100)
    ports = OwnPorts(rig.reconciler, has_leftovers=True)
    async with running(ports.run):
        for states, web, api in (
            ([None, SourceState()], {1: 1}, None),
            ([SourceState(), SourceState()], None, None),
            ([None, SourceState(own_ports=(vip(API, 2),))], None, {2: 1}),
            ([SourceState(), SourceState()], None, None),
        ):
            ports.want(states)
            await trio.sleep(2)
            assert (rig.kernel.weights(), rig.kernel.weights(API)) == (web, api)


@on_virtual_clock
async def test_the_kernel_is_not_touched_until_an_own_port_is_wanted() -> None:
    rig = Rig(max_loss_percent=100)
    ports = OwnPorts(rig.reconciler, has_leftovers=False)
    async with running(ports.run):
        ports.want([SourceState()])
        await trio.sleep(100)
        assert rig.kernel.reads == 0
        ports.want([SourceState(own_ports=(vip(WEB, 1),))])
        await until_async(lambda: rig.kernel.weights() == {1: 1})
        ports.want([SourceState()])
        await until_async(lambda: rig.kernel.weights() is None)
