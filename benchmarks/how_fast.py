"""The table under "How fast" in the project's README, made from the saved results of the benchmarks.

``python -m benchmarks.how_fast`` prints it, and ``--save`` writes it into the README. Both refuse if a run was not sound.
"""

import argparse
import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from benchmarks import report as reconcile
from benchmarks.datapath import report as datapath
from benchmarks.datapath.plan import DEFAULTS
from benchmarks.failures import floating_report as floating
from benchmarks.failures import report as failures
from benchmarks.failures.layout import REQUESTS_PER_SECOND
from benchmarks.front_page import README
from benchmarks.headline import report as headline
from benchmarks.headline.figures import of_form, repair
from benchmarks.membership import report as membership
from benchmarks.scale import report as scale
from benchmarks.tables import fill, number, table
from benchmarks.workloads import WORKLOADS

MARKS = ("<!-- figures -->", "<!-- /figures -->")

Data = dict[str, Any]


class Row(NamedTuple):
    meaning: str
    """What a user notices of it."""
    question: str
    """A link to `#` in it will lead to the page of results."""
    ours: str
    others: str
    release: str


def listed(words: Sequence[str]) -> str:
    *first, last = words
    return f"{', '.join(first)} and {last}" if first else last


def rough(value: float) -> str:
    """Two digits, because times vary by more than the third."""
    return number(float(f"{value:.2g}"))


def table_rows(data: Data) -> Iterator[Row]:
    estimate = {peer: reconcile.rough(value) for peer, value in reconcile.estimate(data, reconcile.IN_README).items()}
    question = f"[`IPVSTable`](#): estimated ms to {WORKLOADS[reconcile.IN_README].title}"
    others = f"plain C {estimate['limit']}, ipvsadm &ge; {estimate['ipvsadm']}, pyroute2 {estimate['pyroute2']}"
    yield Row("Start-up", question, estimate["converge"], others, data["machine"]["version"])


def traffic_rows(data: Data) -> Iterator[Row]:
    peers = {"direct": "no balancer", "ipvs": "plain IPVS", "haproxy": "HAProxy"}
    cost = {lane: f"{datapath.cost(rounds) / 1000:,.0f}" for lane, rounds in data["samples"]["connection"].items()}
    others = ", ".join(f"{title} {cost[lane]}" for lane, title in peers.items())
    question = "[A new connection](#) with one request: thousands of instructions"
    yield Row("Processor time", question, cost[DEFAULTS], others, data["machine"]["version"])


def backend_rows(data: Data) -> Iterator[Row]:
    questions = {
        "killed": ("Errors", f"[One of four backends is killed](#): failed requests, at {REQUESTS_PER_SECOND} a second"),
        "frozen": ("Timeouts", "The same if it freezes with its port open"),
    }
    for name in failures.IN_README:
        run = data["scenarios"][name]
        lost = {lane: losses(figures) for lane, figures in run["lanes"].items()}
        ours = lost["wlc"]
        if lost["rr"] != ours:
            ours += f", or {lost['rr']} with round robin"
        others = f"HAProxy {lost['haproxy']}, keepalived {lost['keepalived']}"
        yield Row(*questions[name], ours, others, run["balancer"]["version"])


def losses(figures: Data) -> str:
    text = f"{figures['failed_attempts'] + figures['failed_accepted']:,}"
    if figures["to_the_end"]:
        text += " and still failing"
    if figures["slow"]:
        text += f" (and {figures['slow']:,} slow)"
    return text


def floating_rows(data: Data) -> Iterator[Row]:
    run = data["scenarios"][floating.IN_README]
    outage = {lane: rough(figures["outage_seconds"]) for lane, figures in run["lanes"].items()}
    question = "[The host with a floating address dies](#): seconds without service"
    others = f"keepalived {outage['keepalived']}, or {outage['tuned']} when tuned"
    yield Row("Outage for outside clients", question, outage["ours"], others, run["balancer"]["version"])


def dead_host_rows(data: Data) -> Iterator[Row]:
    nodes = headline.measured(data)[-1]
    alone, sharing = of_form(data, "own_core", nodes), of_form(data, "daemons", nodes)
    deaths = f"[{len(alone[0]['dead'])} of {nodes} hosts die under load](#)"
    questions = {
        f"{deaths}: seconds until a daemon with a core to itself avoids them": alone,
        f"The same for the slowest daemon, when all share {data['machine']['cpus']} cores": sharing,
    }
    for question, runs in questions.items():
        failed, count = (sum(run["answers"][key] for run in runs) for key in ("failed", "count"))
        ours = f"{rough(median(repair(runs).weightless))}; {failed:,} of {count:,} requests fail"
        yield Row("Slow connections", question, ours, "not measured", data["balancer"]["version"])


def membership_rows(data: Data) -> Iterator[Row]:
    ours, serf, tuned = (membership.summary(data["peers"][name]) for name in ("minuteman", "serf", "memberlist"))

    def row(meaning: str, question: str, cell: Callable[[membership.Summary], str], more: str = "") -> Row:
        others = f"serf {cell(serf)}, tuned memberlist {cell(tuned)}"
        return Row(meaning, question, cell(ours) + more, others, membership.release(data))

    yield row(
        "Your program's failover",
        f"[The membership alone](#), when {data['victims']} of {data['nodes']} hosts die: seconds until all declare them dead",
        lambda peer: rough(peer.down_seconds),
        f"; suspected after {rough(ours.suspected_seconds)}",
    )
    yield row(
        "False alarms",
        f"A live host pauses for {membership.PAUSE_SECONDS:g} s: how often it is declared dead",
        lambda peer: f"{peer.fatal_pauses} of {peer.pauses}",
    )


def idle_rows(data: Data) -> Iterator[Row]:
    runs = scale.for_readme(data)
    sizes = listed([f"{size:,}" for size in scale.IN_README])
    ours, haproxy, keepalived = (
        listed([rough(runs[lane, size]["resident_mb"]) for size in scale.IN_README])
        for lane in ("minuteman", "haproxy", "keepalived")
    )
    question = f"[An idle balancer](#) with {sizes} backends: MB"
    yield Row("Memory on each host", question, ours, f"HAProxy {haproxy}, keepalived {keepalived}", data["machine"]["version"])


class Source(NamedTuple):
    results: Path
    doubts: Callable[[Data], list[str]]
    rows: Callable[[Data], Iterator[Row]]
    """Called only without doubts, so it may rely on everything having been measured."""


SOURCES = {
    "`IPVSTable`": Source(reconcile.RESULTS, reconcile.readme_doubts, table_rows),
    "instructions": Source(datapath.RESULTS, datapath.readme_doubts, traffic_rows),
    "failing backends": Source(failures.RESULTS, failures.readme_doubts, backend_rows),
    "floating address": Source(floating.RESULTS, floating.readme_doubts, floating_rows),
    "deaths under load": Source(headline.RESULTS / "headline.json", headline.readme_doubts, dead_host_rows),
    "membership": Source(membership.RESULTS, membership.readme_doubts, membership_rows),
    "idle balancer": Source(scale.RESULTS, scale.readme_doubts, idle_rows),
}


def saved() -> dict[str, Data]:
    return {topic: json.loads(source.results.read_text()) for topic, source in SOURCES.items()}


def doubts(results: Mapping[str, Data]) -> list[str]:
    found = []
    for topic, source in SOURCES.items():
        found += [f"{source.results.name}: {doubt}" for doubt in source.doubts(results[topic])]
    return found or _of_releases(results)


def _of_releases(results: Mapping[str, Data]) -> list[str]:
    """A doubt for each release, if the figures come from more than one."""
    files: dict[str, set[str]] = {}
    for topic, source in SOURCES.items():
        for row in source.rows(results[topic]):
            files.setdefault(row.release, set()).add(source.results.name)
    return [f"{listed(sorted(names))}: from {release}" for release, names in files.items()] if len(files) > 1 else []


def markdown(results: Mapping[str, Data]) -> str:
    lines = []
    for topic, source in SOURCES.items():
        page = source.results.with_suffix(".md").relative_to(README.parent)
        rows = source.rows(results[topic])
        lines += [[row.meaning, row.question.replace("(#)", f"({page})"), row.ours, row.others] for row in rows]
    return f"{table(['What you notice', 'Measured; less is better', 'pyminuteman', 'Others'], lines, align_right=False)}\n"


def main(words: list[str] | None = None, readme: Path = README) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--save", action="store_true", help="write the table into the README instead of printing it")
    options = parser.parse_args(words)
    results = saved()
    if found := doubts(results):
        sys.exit("\n  ".join([f"{readme.name} keeps its earlier figures, so measure again or restore the results.", *found]))
    if options.save:
        fill(readme, *MARKS, markdown(results))
    else:
        print(markdown(results))


if __name__ == "__main__":
    main()
