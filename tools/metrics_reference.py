"""Print docs/reference/metrics.md's tables: python tools/metrics_reference.py > docs/reference/metrics.md."""

import re
import sys

from pyminuteman.server.metrics.exposition import COUNTER, GAUGE
from pyminuteman.server.metrics.parts import API, DNS, HEALTH, MEMBERSHIP, SECOND_CHANCE, STORE
from pyminuteman.server.metrics.process import PROCESS
from pyminuteman.server.metrics.subjects import SUBJECTS
from pyminuteman.server.metrics.table import ANSWERS, METRICS
from pyminuteman.server.metrics.traffic import BACKENDS, LATENCY, OUTCOMES, SERVICES

HEAD = """# Metrics

[Monitor a cluster with Prometheus](../how-to/prometheus.md) shows how to collect these metrics, and how to load the
alert rules and the dashboard. Begin with the first table. The other metrics follow by subject.

- `GET /metrics` answers in Prometheus's text format, or in OpenMetrics if the client asks for it.
- Values are collected at most once a second.
- Counters start at zero with the daemon. Those of traffic start when the VIP or backend enters the kernel's table.
- The series of a removed VIP or backend end when it has left the kernel's table.
- The label `service` is a VIP such as `tcp://198.18.0.1:80`, or a name and port such as `foo.marathon:80`.
  A [port of the host](../how-to/host-port.md) has its VIP's `service`, and its own `local_address` and `local_port`.
- The other labels of traffic match those of node_exporter's `node_ipvs_*`, so you can join the two.
- Each backend has eight series, so 10,000 backends behind 1,000 services make 85,000 lines (16 MB). To sum them by service,
  remove `remote_address` and `remote_port` from `api.metrics_labels`. That leaves 13,000 lines (1.8 MB).

`tools/metrics_reference.py` writes this page.
"""
SERVICE = "service local_address local_port proto local_mark"
BACKEND = "service local_address local_port remote_address remote_port proto local_mark"


FIRST = """
    vip_working_backends vip_outage backend_failing backend_failures_total member_down members isolated floating_holder
    node_state problems host_step_ok source_up source_problems refused_claims sync_held_back programming_duration_seconds
    ipvs_service_connections_total ipvs_backend_connections_active connections_failed_total connection_latency_seconds
"""
"""The twenty that an operator needs, without their prefix."""
SUBJECT_OF = {
    "build_info|up_since|node_state|problems|events|host_step|floating|export|member_info": "The node and its host",
    "source_": "Sources",
    "sync_|programming|kernel_|namespaces": "The kernel's table",
    "member|isolated|gossip|dropped|unsent|links_lost": "The membership",
    "health_": "Health checks",
    "dns_": "The DNS server",
    "api_": "The API",
    "": "VIPs, backends and claims",
}
"""The section of the node's own metrics, by the beginning of their names. The first that matches counts."""

Row = tuple[str, str, str, str]


def table(title: str, rows: list[Row]) -> str:
    """A heading and its table."""
    lines = [f"\n## {title}\n", "| metric | kind | labels | meaning |", "|---|---|---|---|"]
    return "\n".join([*lines, *(f"| `{name}` | {kind} | {labels(names)} | {text} |" for name, kind, names, text in rows)])


def labels(names: str) -> str:
    """As the column has them."""
    return ", ".join(f"`{name}`" for name in names.split()) or "-"


def by_subject() -> dict[str, list[Row]]:
    """All metrics, by the title of their section."""
    traffic = [(metric.name, metric.kind, SERVICE, metric.text) for metric in SERVICES]
    traffic += [(metric.name, metric.kind, BACKEND, metric.text) for metric in BACKENDS]
    traffic += [(metric.name, metric.kind, "service backend", metric.text) for metric in OUTCOMES]
    own = [(metric.name, metric.kind, metric.labels, metric.text) for metric in (*SUBJECTS, *METRICS, ANSWERS)]
    subjects: dict[str, list[Row]] = {title: [] for title in SUBJECT_OF.values()}
    for row in own:
        subjects[next(title for pattern, title in SUBJECT_OF.items() if re.match(f"minuteman_({pattern})", row[0]))].append(row)
    subjects["Traffic"] = [*traffic, (LATENCY.name, LATENCY.kind, "service", LATENCY.text)]
    for title, part in (
        ("The membership", MEMBERSHIP),
        ("The store", STORE),
        ("Health checks", HEALTH),
        ("The second chance", SECOND_CHANCE),
        ("The DNS server", DNS),
        ("The API", API),
    ):
        names = {part.name(key): text for key, text in part.texts.items()}
        rows = [(name, COUNTER if name.endswith("_total") else GAUGE, "", text) for name, text in names.items()]
        subjects[title] = subjects.pop(title, []) + rows
    subjects["The process"] = [(metric.name, metric.kind, metric.labels, metric.text) for metric in PROCESS]
    return subjects


def main() -> None:
    """Print it."""
    subjects = by_subject()
    rows = {row[0]: row for of_subject in subjects.values() for row in of_subject}
    first = [rows[f"minuteman_{name}"] for name in FIRST.split()]
    parts = [HEAD, table("The twenty that an operator needs", first)]
    parts += [table(title, [row for row in of_subject if row not in first]) for title, of_subject in subjects.items()]
    sys.stdout.write("\n".join(parts) + "\n")


if __name__ == "__main__":
    main()
