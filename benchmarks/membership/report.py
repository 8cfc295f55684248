"""The figures of a run as markdown: printed, or written to results/.

``python report.py --save`` writes them again from ``results/membership.json``, so that the words can change without measuring
again.
"""

import sys
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # what all benchmarks share is found from there, by a name of its own

from benchmarks.front_page import other_work  # noqa: E402
from benchmarks.machine import measured_on  # noqa: E402
from benchmarks.membership import figures  # noqa: E402
from benchmarks.membership.cost import REST_UNITS  # noqa: E402
from benchmarks.membership.figures import Spread  # noqa: E402
from benchmarks.membership.peers import PEERS  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

RESULTS = HERE / "results" / "membership.json"
NEVER = float("inf")
NAMES = {"minuteman": "pyminuteman", "serf": "serf", "memberlist": "memberlist, tuned"}
STAGES = ("suspected", "down")
PAUSE_SECONDS = 1.0  # the shortest of the measured pauses that pyminuteman takes for a death


def spread(values: Spread | None) -> str:
    if values is None:
        return "-"
    return " / ".join(f"{value:.2f}" for value in (values.least, values.median, values.p95, values.most))


def detections(data: dict[str, Any]) -> str:
    rows = []
    for name, found in data["peers"].items():
        for what in STAGES if PEERS[name].suspicion_spreads else ("down",):
            told = figures.detection(found, what)
            wrong = figures.alarms(found.get("detection", []))
            cells = [f"{NAMES[name]}: {what}", str(len(found.get("detection", []))), spread(told.first), spread(told.last)]
            cells += [spread(told.all_pairs), str(told.missing), str(wrong.downs)]
            rows.append(cells)
    heading = ["seconds: min / median / p95 / max", "n", "first survivor", "last survivor", "last of all pairs"]
    return table([*heading, "pairs never detected", "live nodes marked down"], rows)


def false_alarms(data: dict[str, Any]) -> str:
    """Each scenario, each peer."""
    rows = []
    for title, pick in _scenarios(data).items():
        for name, found in data["peers"].items():
            records = pick(found)
            if not records:
                continue
            said = figures.alarms(records)
            suspicions = f"{said.suspicions}"
            if not PEERS[name].suspicion_ends:  # nobody but the prober says so, and nobody says when it is over
                longest = "?" if said.suspicions else "-"
            else:
                longest = number(NEVER if said.suspicions_not_over else said.longest_after_cause_seconds)
            downs = f"{said.downs}" + (f" (in {said.trials_with_downs} of {said.trials})" if said.downs else "")
            cells = [title, NAMES[name], str(said.trials), suspicions, longest, downs, str(said.wrong_views_after)]
            rows.append(cells)
    heading = [
        "scenario",
        "peer",
        "trials",
        "false suspicions",
        "longest suspicion after its cause ended, s",
        "live nodes marked down",
    ]
    return table([*heading, "wrong views at the end"], rows)


def _scenarios(data: dict[str, Any]) -> dict[str, Any]:
    def frozen(seconds: float, *where: str) -> Any:
        return lambda found: [
            {place: record[place] for place in where} | {"wrong_pairs_after": record["wrong_pairs_after"]}
            for record in figures.frozen(found, seconds)
        ]

    def bereaved(*where: str) -> Any:
        return lambda found: [{place: record[place] for place in where} for record in found.get("bereaved", [])]

    def lossy(share: float) -> Any:
        return lambda found: figures.lossy(found, share)

    seconds = sum(record["seconds"] for record in _first(data, "busy")[:1])
    scenarios: dict[str, Any] = {"cold start": lambda found: found.get("cold_start", [])}
    scenarios["the contact starts last"] = lambda found: found.get("join_at_once", [])
    scenarios["at rest"] = lambda found: found.get("at_rest", [])
    scenarios[f"{data['victims']} nodes die at once"] = lambda found: found.get("detection", [])
    scenarios[f"8 busy loops, {seconds:.0f} s"] = lambda found: found.get("busy", [])
    for share in sorted({record["share"] for record in _first(data, "loss")}):
        seconds = sum(record["seconds"] for record in _first(data, "loss") if record["share"] == share)
        scenarios[f"{share:.0%} of packets lost, {seconds:.0f} s"] = lossy(share)
    for length in sorted({record["seconds"] for record in _first(data, "frozen")}):
        scenarios[f"a node frozen for {length:g} s: alarms about that node"] = frozen(length, "of_it")
        scenarios[f"a node frozen for {length:g} s: all other alarms"] = frozen(length, "by_it", "elsewhere")
    scenarios["a node's Python interpreter blocked for 2 s"] = lambda found: found.get("still", [])
    scenarios[f"{data['victims']} nodes killed every 6 s"] = lambda found: found.get("killed_in_succession", [])
    scenarios["all neighbours of a node killed: alarms raised by that node"] = bereaved("by_it")
    scenarios["all neighbours of a node killed: alarms raised by others"] = bereaved("of_it", "elsewhere")
    return scenarios


def _first(data: dict[str, Any], scenario: str) -> list[Any]:
    return next((found[scenario] for found in data["peers"].values() if found.get(scenario)), [])


def marked_down(freezes: list[Any]) -> int:
    """In how many of these trials the frozen node was marked down."""
    return sum(any(alarm["kind"] == "down" for alarm in record["of_it"]) for record in freezes)


def thaws(data: dict[str, Any]) -> str:
    rows = []
    for length in sorted({record["seconds"] for record in _first(data, "frozen")}):
        for name, found in data["peers"].items():
            records = figures.frozen(found, length)
            ends = [record["alive_everywhere_after_seconds"] for record in records]
            known = [end for end in ends if end is not None]
            if records and PEERS[name].suspicion_ends:
                cells = [f"{length:g} s", NAMES[name], str(len(records)), str(marked_down(records))]
                rows.append([*cells, spread(Spread.of(known)), str(len(ends) - len(known))])
    heading = [
        "frozen for",
        "peer",
        "n",
        "trials in which it was marked down",
        "alive in every view after it resumes, s: min / median / p95 / max",
    ]
    return table([*heading, "never alive again"], rows)


def costs(data: dict[str, Any]) -> str:
    rows = []
    for name, found in data["peers"].items():
        cells = [NAMES[name]]
        for key in REST_UNITS:
            rest = figures.at_rest(found, key)
            cells.append(f"{number(rest[0])} ({number(rest[1])})" if rest else "-")
        rows.append(cells)
    heading = ["per node at rest: mean (max)", *(unit + (" sent" if "/s" in unit else "") for unit in REST_UNITS.values())]
    return table(heading, rows)


def cold_starts(data: dict[str, Any]) -> str:
    """What went wrong in the starts, and what they sent."""
    rows = []
    for what, scenario in (("all nodes start at once", "cold_start"), ("the contact starts last", "join_at_once")):
        for name, found in data["peers"].items():
            if starts := found.get(scenario):
                mean, most = (figures.start(found, scenario, f"sent_bytes_{which}") for which in ("mean", "max"))
                traffic = f"{mean.median / 1e3:.1f} ({most.most / 1e3:.1f})" if mean and most else "-"
                counts = figures.alarms(starts).trials_with_downs, sum(record["wrong_pairs"] > 0 for record in starts)
                rows.append([what, NAMES[name], *(f"{count} of {len(starts)}" for count in counts), traffic])
    heading = ["scenario", "peer", "starts in which a live node was marked down", "starts with an incomplete view after 60 s"]
    return table([*heading, "kB sent per node: median (max)"], rows)


def cold_start_times(data: dict[str, Any]) -> str:
    """A start whose views never became complete is counted in :func:`cold_starts`, and has no time here."""
    rows = []
    for what, scenario, key in (
        ("from the first launch until every view is complete", "cold_start", "complete_seconds"),
        ("from the last launch until every view is complete", "cold_start", "launched_to_complete_seconds"),
        ("from the first launch until every process runs", "cold_start", "last_running_seconds"),
        ("from when every process runs until every view is complete", "cold_start", "joined_seconds"),
        ("the contact starts last: from when it runs until every view is complete", "join_at_once", "complete_seconds"),
    ):
        for name, found in data["peers"].items():
            if found.get(scenario):
                times = figures.start(found, scenario, key)
                rows.append([what, NAMES[name], str(times.count if times else 0), spread(times)])
    return table(["interval", "peer", "n", "seconds: min / median / p95 / max"], rows)


def errors(data: dict[str, Any]) -> list[str]:
    return [
        f"**A run of {NAMES[name]} was aborted.** {error}" for name, found in data["peers"].items() for error in found["errors"]
    ]


def markdown(data: dict[str, Any]) -> str:
    parts = [about(data)]
    parts += errors(data)
    parts += [f"**{doubt}**" for doubt in undetected(data)]
    deaths = (
        f"{data['victims']} of {data['nodes']} nodes die at the same moment. All nodes share the {data['machine']['cpus']} "
        "cores of one machine, so the elapsed times include waiting for a core."
    )
    for title, records, makers in (
        (f"## Detection\n\n{deaths}", "detection", [detections]),
        ("## Cold start", "join_at_once", [cold_starts, cold_start_times]),
        ("## False alarms\n\nAlarms are counted in pairs of an observer and a live node.", "cold_start", [false_alarms]),
        ("## Recovery after a freeze", "frozen", [thaws]),
        ("## Cost at rest", "at_rest", [costs]),
    ):
        if _first(data, records):
            parts += [title, *(make(data) for make in makers)]
    return "\n\n".join(parts) + "\n"


class Summary(NamedTuple):
    """A peer's figures in the README: the quick detection, and its price."""

    suspected_seconds: float
    down_seconds: float
    fatal_pauses: int
    pauses: int


def summary(found: dict[str, Any]) -> Summary | None:
    """None if a figure was not measured."""
    suspected, down = (figures.detection(found, stage).last for stage in STAGES)
    pauses = figures.frozen(found, PAUSE_SECONDS)
    if not (suspected and down and pauses):
        return None
    return Summary(suspected.median, down.median, marked_down(pauses), len(pauses))


def release(data: dict[str, Any]) -> str:
    """Ours, from a title such as "pyminuteman 1.0, defaults"."""
    return data["peers"]["minuteman"]["title"].split()[1].rstrip(",")


def undetected(data: dict[str, Any]) -> list[str]:
    """A doubt for each peer whose times leave out a survivor that never noticed a death, as one that hangs would."""
    doubts = []
    for name, found in data["peers"].items():
        if missing := figures.detection(found, "down").missing:
            doubts.append(f"A survivor of {NAMES[name]} failed to mark a dead node down {missing} times.")
    return doubts


def readme_doubts(data: dict[str, Any]) -> list[str]:
    """Why the README may not show this run."""
    partial = [name for name in NAMES if not summary(data["peers"].get(name, {}))]
    missing = [f"Not all scenarios of {NAMES[name]} were measured." for name in partial]
    return [*errors(data), *missing, *undetected(data), *other_work(data["machine"]["load_before"])]


def about(data: dict[str, Any]) -> str:
    machine = data["machine"]
    titles = "; ".join(found["title"] for found in data["peers"].values())
    return (
        f"{measured_on(machine)}; {titles}. The run had {data['nodes']} nodes at ordinary priority "
        f"and the seed {data['seed']}, and took {data['seconds_in_all'] / 60:.0f} minutes. "
        f"The machine's load before it was {machine['load_before']}."
    )


def save(data: dict[str, Any], results: Path) -> None:
    write_page(results / "membership.md", "Membership results", "make bench-membership", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, lambda data: save(data, HERE / "results")))
