"""The Prometheus text format (0.0.4), written straight from existing tables without a registry.

Pure. Names end in the unit, counters in ``_total``; label values are escaped, so that a service's name cannot add rows.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from pyminuteman.controller.kernel.histogram import Histogram
from pyminuteman.controller.outcomes import Latency

COUNTER: Final = "counter"
GAUGE: Final = "gauge"
HISTOGRAM: Final = "histogram"
_LINES_AT_ONCE: Final = 256
_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})

type Row = tuple[str, float]
"""A sample: its labels, as :func:`labelled` writes them, and its value."""
type Values = float | Mapping[str, float] | Mapping[tuple[str, ...], float] | Mapping[str, Histogram] | None
"""A metric's samples by label value (or tuple of values); a number if it has no labels; None for no sample."""


@dataclass(frozen=True, slots=True)
class Metric[F]:
    """A metric: ``text`` is its help line, ``value`` the function that computes it, ``labels`` names separated by spaces."""

    name: str
    kind: str
    text: str
    value: F
    labels: str = ""

    def family(self, rows: Iterable[Row]) -> Iterator[bytes]:
        return family(self.name, self.kind, self.text, rows)

    def exposition(self, values: Values) -> Iterator[bytes]:
        if not isinstance(values, Mapping):
            return self.family([] if values is None else [("", values)])
        names = self.labels.split()
        samples = [
            (dict(zip(names, (key,) if isinstance(key, str) else key, strict=True)), value) for key, value in values.items()
        ]
        if self.kind == HISTOGRAM:
            return histogram(
                self.name, self.text, [(labels, sample) for labels, sample in samples if isinstance(sample, Histogram)]
            )
        return self.family([(labelled(labels), sample) for labels, sample in samples if not isinstance(sample, Histogram)])


def escaped(value: str) -> str:
    """Escape a label value."""
    return value.translate(_ESCAPES)


def labelled(labels: Mapping[str, str]) -> str:
    """``{a="1",b="2"}``, or nothing without labels."""
    return "{" + ",".join([f'{name}="{escaped(value)}"' for name, value in labels.items()]) + "}" if labels else ""


def family(name: str, kind: str, text: str, rows: Iterable[Row]) -> Iterator[bytes]:
    """Yield a metric family in chunks of whole lines; nothing if it has no rows."""
    lines = [f"# HELP {name} {text}\n# TYPE {name} {kind}\n"]
    for labels, value in rows:
        lines.append(f"{name}{labels} {value if type(value) is int else number(value)}\n")  # one call less for each backend
        if len(lines) > _LINES_AT_ONCE:
            yield "".join(lines).encode()
            lines = [""]
    if len(lines) > 1:
        yield "".join(lines).encode()


def histogram(name: str, text: str, rows: Iterable[tuple[Mapping[str, str], Histogram | Latency]]) -> Iterator[bytes]:
    """Yield a histogram family, one chunk per label set."""
    heading = f"# HELP {name} {text}\n# TYPE {name} histogram\n"
    for labels, buckets in rows:
        total, lines = 0, [heading]
        for bound, count in zip((*buckets.bounds, float("inf")), buckets.counts, strict=True):
            total += count
            lines.append(f"{name}_bucket{labelled({**labels, 'le': _bound(bound)})} {total}\n")
        lines.append(f"{name}_sum{labelled(labels)} {number(buckets.sum)}\n{name}_count{labelled(labels)} {total}\n")
        yield "".join(lines).encode()
        heading = ""


def number(value: float) -> str:
    """Format a sample value; integers have no decimal point."""
    return str(value) if isinstance(value, int) else repr(float(value))


def _bound(bound: float) -> str:
    return "+Inf" if bound == float("inf") else repr(float(bound))
