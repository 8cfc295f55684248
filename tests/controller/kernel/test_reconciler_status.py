"""How a reconciler stands, and what is told of it."""

from typing import Any

from pyminuteman.controller.kernel.held_back import Losses
from pyminuteman.controller.kernel.reporter import StatusReporter
from pyminuteman.controller.kernel.sync_steps import SyncResult
from pyminuteman.ipvs import ApplyReport, NotConverged, NotPermitted, Service, ServiceKey
from pyminuteman.ipvs.plan import AddService, Plan
from pyminuteman.ipvs.planning.shrinkage import Shrinkage

WEB = ServiceKey.tcp("11.0.0.1", 80)


class Told:
    """A reporter, and what it told."""

    def __init__(self, name: str = "") -> None:
        self.events: list[tuple[str, str]] = []
        self.data: list[dict[str, Any]] = []
        self.reporter = StatusReporter(name, self._emit)

    def _emit(self, kind: str, text: str, data: Any) -> None:
        self.events.append((kind, text))
        self.data.append(dict(data))


def done(*, made: ApplyReport | None = None, foreign: tuple[ServiceKey, ...] = (), held: Shrinkage | None = None) -> SyncResult:
    nothing = ApplyReport(Plan(), 0.0)
    losses = Losses(held, max_percent=50.0)
    return SyncResult(made or nothing, nothing, services=2, destinations=5, foreign=foreign, losses=losses)


def test_a_sync_failure_is_always_counted_and_reported_once_until_recovery() -> None:
    told = Told()
    for _ in range(3):
        told.reporter.failed(NotPermitted(1, "GET_INFO"))
    assert [kind for kind, _ in told.events] == ["sync_failed"]
    assert told.reporter.status.errors == {("read", "EPERM"): 3}
    assert told.reporter.status.error == str(NotPermitted(1, "GET_INFO"))
    assert told.reporter.done(done(), at=9.0, took=0.1, programmed=None) is False
    assert (told.reporter.status.error, told.reporter.status.last_sync_at, told.reporter.status.syncs_total) == ("", 9.0, 1)
    told.reporter.failed(NotPermitted(1, "GET_INFO"))
    assert len(told.events) == 2


def test_a_lost_race_without_a_report_counts_no_kernel_error() -> None:
    told = Told()
    told.reporter.failed(NotConverged(3, Plan(), None))
    assert not told.reporter.status.errors
    assert told.events[0][0] == "sync_failed"


def test_the_ledgers_problem_is_reported_if_it_has_one() -> None:
    told = Told("blue")
    told.reporter.ledger_problem("")
    assert told.events == []
    told.reporter.ledger_problem("it cannot be read")
    assert told.events == [("sync_failed", "blue: it cannot be read")]
    assert told.data == [{"namespace": "blue"}]


def test_a_ledger_problem_is_in_the_status_while_services_are_foreign() -> None:
    told = Told()
    told.reporter.ledger_problem("it is damaged")
    assert told.reporter.status.error == "it is damaged"
    for foreign, error in (((WEB,), "it is damaged"), ((), ""), ((WEB,), "it is damaged")):
        told.reporter.done(done(foreign=foreign), at=1.0, took=0.1, programmed=None)
        assert told.reporter.status.error == error
    assert [kind for kind, _ in told.events].count("sync_failed") == 1


def test_syncs_are_always_reported_and_lasting_conditions_only_on_change() -> None:
    told = Told()
    made = ApplyReport(Plan.of([AddService(Service(WEB, "rr"))]), 0.002)
    for _ in range(2):
        assert told.reporter.done(done(made=made, foreign=(WEB,)), at=1.0, took=0.1, programmed=0.5)
        told.reporter.host(("no nft", "no nft"))
    assert [kind for kind, _ in told.events] == ["foreign", "sync", "host", "sync"]
    assert told.events[2] == ("host", "no nft")
    assert told.events[1][1].endswith("in 2.0 ms")
    assert told.reporter.status.foreign == (WEB,)
    assert sum(told.reporter.status.programming.counts) == 2


def test_of_many_foreign_services_some_are_named() -> None:
    told = Told()
    foreign = tuple(ServiceKey.tcp("11.0.0.1", port) for port in range(1, 200))
    told.reporter.done(done(foreign=foreign), at=1.0, took=0.1, programmed=None)
    assert "and 194 more" in told.events[0][1]
    assert len(told.data[0]["services"]) == 100


def test_a_hold_is_reported_when_it_begins_and_changes() -> None:
    told = Told()
    loss, less = Shrinkage(((WEB, 10),), lost=10, present=19), Shrinkage(((WEB, 4),), lost=4, present=19)
    for held in (loss, loss, less, None, loss):
        told.reporter.done(done(held=held), at=1.0, took=0.1, programmed=None)
        assert told.reporter.status.held is held
    assert [kind for kind, _ in told.events] == ["held_back"] * 3
    assert told.events[0][1].startswith(
        "held back: 10 of 19 destinations (53 %) would be lost, more than 50 %; they stay until "
    )
    assert told.events[1][1].endswith("or their VIPs have not changed for 60 s")
    assert told.data[0] == {"namespace": "", "id": loss.identity, "services": ["tcp 11.0.0.1:80"]}


def test_an_error_without_a_symbol_has_its_number() -> None:
    told = Told()
    told.reporter.failed(NotPermitted(9999, "GET_INFO"))
    assert told.reporter.status.errors == {("read", "9999"): 1}


def test_changes_are_pending_until_a_sync() -> None:
    told = Told()
    assert not told.reporter.status.changes_pending
    told.reporter.queued(2.0)
    assert told.reporter.status.changes_pending
    told.reporter.done(done(), at=3.0, took=0.1, programmed=None)
    assert not told.reporter.status.changes_pending
    told.reporter.queued(4.0)
    assert told.reporter.status.changes_pending
