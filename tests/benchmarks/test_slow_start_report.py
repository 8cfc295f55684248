"""The newcomer's share in the failures benchmark: what is counted, and how it is shown and kept."""

import json
from pathlib import Path
from typing import Any

from benchmarks.failures import peers, run, slow_start_report
from benchmarks.failures.layout import SECONDS_AFTER_JOINING, SLOW_START_LANES
from benchmarks.failures.tally import Request, by_second

JOINED = 500.0
MACHINE = {"date": "2026-01-01", "cpu": "a processor", "cpus": 2, "release": "6.1", "python": "3.11"}


def lane(*, flood_at: int | None = None, silent_from: int = SECONDS_AFTER_JOINING) -> dict[str, Any]:
    """Four requests a second, of which the newcomer answers one, or all in a flood."""
    requests = [
        Request(1, JOINED + second + turn / 4, by_newcomer=turn == 0 or second == flood_at)
        for second in range(silent_from)
        for turn in range(4)
    ]
    return by_second(requests, JOINED, SECONDS_AFTER_JOINING) | {"schedulers": []}


def results(ours_slowly: dict[str, Any]) -> dict[str, Any]:
    lanes = dict.fromkeys(SLOW_START_LANES, lane()) | {"wlc-slow": ours_slowly}
    return {
        "machine": MACHINE,
        "balancer": {"version": "1.0", "packet_filter": "nftables"},
        "versions": {"Linux": "6.12"},
        "lanes": lanes,
    }


def test_an_answer_counts_in_the_second_in_which_its_request_began() -> None:
    requests = [
        Request(1, JOINED - 0.5, JOINED + 0.1),
        Request(2, JOINED + 0.9, JOINED + 1.1, by_newcomer=True),
        Request(3, JOINED + 1.2),
        Request(4, JOINED + 1.3, error="timeout"),
        Request(5, JOINED + 2.0, by_newcomer=True),
    ]
    assert by_second(requests, JOINED, 2) == {"answered": [1, 1], "by_newcomer": [1, 0], "failed": 1}


def test_a_flood_of_one_second_at_the_return_to_wlc_is_shown() -> None:
    text = slow_start_report.markdown(results(lane(flood_at=152) | {"schedulers": ["wlc", "wrr", "wrr", "wlc"]}))
    assert "| 150 to 155 | 25 % | 40 % | 25 % | 25 % |" in text
    assert "from 40 on | 25 % | 100 % | 25 % | 25 % |" in text
    assert "| - | `wlc` from 0 s, `wrr` from 1 s, `wlc` from 3 s | - | - |" in text


def test_an_interval_without_answers_has_no_share() -> None:
    assert "| 190 to 210 | 25 % | - | 25 % | 25 % |" in slow_start_report.markdown(results(lane(silent_from=190)))


def test_only_one_haproxy_starts_slowly() -> None:
    plain, slow = (peers.haproxy(SLOW_START_LANES[name], ["10.0.0.1"], checked=True) for name in ("haproxy", "haproxy-slow"))
    assert "slowstart" not in plain
    assert slow.index("slowstart 30s") < slow.index("server b0")  # a default holds only for the servers below it


def test_the_page_shows_the_saved_run(tmp_path: Path) -> None:
    published, page = slow_start_report.PAGE.read_text(), tmp_path / "slow_start.md"
    slow_start_report.save(results(lane()), page)
    assert page.read_text() != published
    slow_start_report.save(json.loads(slow_start_report.RESULTS.read_text()), page)
    assert page.read_text() == published


def test_a_whole_run_has_the_scenario_and_it_can_be_saved_alone() -> None:
    assert "slow-start" in run.arguments([]).scenarios
    alone = run.arguments(["--scenarios", "slow-start", "--save"])
    assert (alone.scenarios, alone.save) == (["slow-start"], True)


def test_a_lane_that_stops_serving_gets_a_warning() -> None:
    data = results(lane())
    assert "stopped" not in slow_start_report.markdown(data)
    data["lanes"]["haproxy"] = lane(silent_from=80)
    assert "**HAProxy stopped serving after 80 s, and answered nothing for 130 s" in slow_start_report.markdown(data)
