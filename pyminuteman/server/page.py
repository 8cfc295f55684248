"""The web page, rendered from the answers of the API; complete without JavaScript.

``page.html`` is the template; ``page.json`` describes the tables, shapes and events shared with the scripts. For accessibility,
every state is shown as a word, a shape and a colour.

Names, labels and reasons come from other machines: markup is escaped and control characters become U+FFFD (:func:`sanitize`).
As a second defence, the content security policy forbids inline scripts and styles.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import cached_property, lru_cache
from itertools import islice
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from pyminuteman.addresses import format_endpoint
from pyminuteman.api import schema
from pyminuteman.server.assets import PACKAGE, Asset, load_assets

if TYPE_CHECKING:
    from jinja2 import Template

OPEN_MAX: Final = 60
"""The member table starts expanded up to this many members."""
OPEN_BACKENDS_MAX: Final = 15
"""Backend tables start expanded up to this many backends in total."""
ROWS_MAX: Final = 2_000
"""Limit on backends and on members in the page; the rest are only counted.

2,000 rows take about 0.8 MB and 0.1 s, so render in a thread.
"""
TEXT_MAX: Final = 500
"""Longer texts are cut to this many characters, ending in an ellipsis."""
_STANDBYS_MAX: Final = 5
_TWO_DIGITS: Final = 10
_CONTROL_CHARACTERS: Final = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff\ud800-\udfff]"
)
_DIGITS: Final = re.compile(r"(\d+)")


class WebPage:
    """The page and its static files, for :func:`pyminuteman.api.open_api`.

    Raises:
        OSError: A file of the installation cannot be read.
    """

    def __init__(self) -> None:
        self.files: Mapping[str, Asset] = load_assets()
        self._source = (PACKAGE / "page.html").read_text("utf-8")
        self._look: dict[str, Any] = json.loads((PACKAGE / "page.json").read_bytes())

    @cached_property
    def _template(self) -> Template:
        """Compile on first use: most daemons never serve the page."""
        from jinja2 import Environment, StrictUndefined  # noqa: PLC0415 - see above

        environment = Environment(
            autoescape=True, finalize=sanitize, undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True
        )
        modules = [name for name in self.files if name.endswith(".js") and name not in {"app.js", "theme.js"}]
        environment.globals |= {"look": self._look, "modules": modules, "open_max": OPEN_MAX, "rows_max": ROWS_MAX}
        environment.globals["columns"] = {
            table: [(column["title"], column["key"], column.get("as"), column.get("class")) for column in columns]
            for table, columns in self._look["columns"].items()
        }
        environment.filters |= {"value": _value, "counted": counted, "fragment": fragment, "event_mark": self._event_mark}
        environment.filters["places"] = _places
        return environment.from_string(self._source)

    def _event_mark(self, event: schema.Event) -> str:
        """The name of an event's icon; mirrors ``markOf`` in web/events.js."""
        if event.kind == "backend_out" and event.data.get("reason") in self._look["meant"]:
            return "drained"
        if event.kind == "backend_out" and event.data.get("held"):
            return "held"
        mark: str = self._look["events"].get(event.kind, ["note"])[0]
        return mark

    def render(
        self,
        *,
        status: schema.Status,
        members: schema.Members,
        backends: schema.Backends,
        topology: schema.Topology,
        events: schema.Events,
        at: datetime,
    ) -> str:
        """Render the HTML document from API responses taken at ``at`` (timezone-aware).

        ``events``, in any order, are those shown without JavaScript. Send the result as UTF-8 ``text/html``. Links are relative
        (``web/``, ``v1/``), so that the page works under any proxy prefix.
        """
        vips = sorted(backends.vips, key=lambda vip: (vip.name or vip.vip, vip.vip))
        numbers = status.members
        total = schema.BackendCounts(
            in_=sum(vip.counts.in_ for vip in vips),
            held=sum(vip.counts.held for vip in vips),
            out=sum(vip.counts.out for vip in vips),
        )
        return self._template.render(
            status=status,
            members=sorted(members.members, key=lambda member: (natural(member.label), member.id)),
            topology=topology,
            events=events,
            at=at.astimezone(UTC),
            today=at.astimezone(UTC).date().isoformat(),
            member_counts=_format_counts(numbers, "alive", "suspect", "unheard", "down", "left"),
            backend_counts=counted(total),
            vips=vips,
            vips_open=total.in_ + total.held + total.out <= OPEN_BACKENDS_MAX,
            shown_vips=_rows(vips),
            refused=_refused(backends),
        )


def _rows(vips: Sequence[schema.VIP]) -> Iterator[tuple[schema.VIP, list[schema.Backend], int]]:
    """Each VIP, those of its backends that fit into :data:`ROWS_MAX`, and the number left out."""
    room = ROWS_MAX
    for vip in vips:
        number = vip.counts.in_ + vip.counts.held + vip.counts.out
        size = min(number, room)
        room -= size
        yield vip, sorted(islice(vip.backends, size), key=lambda row: natural(_endpoint(row))), number - size


def _refused(backends: schema.Backends) -> list[str]:
    refused = [
        f"{row.vip}, claimed by {row.claimant.source} on {row.node}: {row.reason}" + (f" ({row.detail})" if row.detail else "")
        for row in backends.refused
    ]
    return refused + backends.conflicts


def sanitize(value: object) -> object:
    """Replace control characters and truncate long text. Values that are already HTML pass unchanged."""
    if hasattr(value, "__html__"):
        return value
    text = str(value)
    if len(text) > TEXT_MAX:
        text = text[: TEXT_MAX - 1] + "…"
    if text.isprintable():  # fast path
        return text
    return _CONTROL_CHARACTERS.sub("\ufffd", text)


@lru_cache(maxsize=4096)  # a node has many backends
def fragment(name: str) -> str:
    """Quote a name for a URL fragment."""
    return quote(str(sanitize(name)), safe="/:@,;()")


def duration(seconds: float | None) -> str:
    """Format a duration: ``0.2 ms``, ``35 ms``, ``1.1 s``."""
    if seconds is None:
        return "-"
    value, unit = (seconds, "s") if seconds >= 1 else (seconds * 1000, "ms")
    return f"{value:.1f} {unit}" if value < _TWO_DIGITS else f"{value:.0f} {unit}"


def natural(text: str) -> list[tuple[int, int | str]]:
    """A key that sorts n2 before n10."""
    return [(0, int(part)) if part.isdecimal() and part.isascii() else (1, part) for part in _DIGITS.split(text) if part]


def _format_counts(numbers: object, *names: str) -> str:
    """``3 alive, 1 down``, omitting zeros."""
    return ", ".join(f"{getattr(numbers, name)} {name}" for name in names if getattr(numbers, name))


def counted(counts: schema.BackendCounts) -> str:
    """Format backend counts: ``3 of 4 backends in use``; mirrors ``counted`` in web/vips.js."""
    total = counts.in_ + counts.held + counts.out
    return f"{counts.in_} of {total} backend{'' if total == 1 else 's'} in use" if total else "no backends"


def _places(vip: schema.VIP) -> str:
    """Where clients reach a VIP without DNS; mirrors ``places`` in web/vips.js."""
    own = [format_endpoint(address, vip.port) for address in vip.addresses if vip.name]  # otherwise the title has it
    return ", ".join(f"{vip.protocol}://{place}" for place in (*own, *vip.host_ports)) or vip.vip


def _endpoint(backend: schema.Backend) -> str:
    return format_endpoint(backend.address, backend.port)


def why(backend: schema.Backend) -> str:
    """The reason for a backend's state, in one line; may be empty."""
    drain, check = backend.drain, backend.last_check
    reason = "" if drain is not None and backend.cause == "drained" else backend.reason
    parts = [reason, "" if backend.detail == backend.agent else backend.detail]  # the node is named beside it
    if drain is not None:
        parts.append(f"drained by {drain.by}: {drain.reason}" if drain.reason else f"drained by {drain.by}")
    if check is not None and check.reason not in parts:
        parts.append(check.reason)
    return "; ".join(filter(None, parts))


def _standbys(floating: schema.FloatingAddress) -> str:
    """Mirrors ``standbys`` in web/overview.js. The API cuts long lists, so the rest cannot be counted."""
    shown = ", ".join(floating.standbys[:_STANDBYS_MAX]) or "none"
    return f"{shown} and others" if len(floating.standbys) > _STANDBYS_MAX else shown


def _source_problems(source: schema.Source) -> str:
    return "; ".join(filter(None, [source.reason, *(f"{problem.where}: {problem.reason}" for problem in source.problems)]))


def _table_problems(kernel: schema.Kernel) -> str:
    foreign = f"services of another program are left alone: {', '.join(kernel.foreign)}" if kernel.foreign else ""
    return "; ".join(filter(None, [kernel.error, kernel.held_back.text if kernel.held_back else "", foreign]))


_VALUES: Final[Mapping[type, Mapping[str, Callable[[Any], object]]]] = {
    schema.Backend: {
        "address": lambda row: f"{_endpoint(row)} ({row.name})" if row.name else _endpoint(row),
        "reason": why,
        "connections": lambda row: "-" if row.connections is None else row.connections.active,
    },
    schema.Member: {
        "neighbours": lambda row: "-" if row.status in {"down", "left"} else len(row.neighbours),
        "release": lambda row: row.release or "<0.2.0",  # earlier releases do not tell their version
    },
    schema.FloatingAddress: {
        "standbys": _standbys,
        "device": lambda row: row.device or "-",
    },
    schema.Source: {
        "age_seconds": lambda row: "-" if row.age_seconds is None else f"{row.age_seconds:.0f} s",
        "reason": _source_problems,
    },
    schema.Kernel: {
        "namespace": lambda row: row.namespace or "host",
        "state": lambda row: "failed" if row.error else "held" if row.held_back else "synced",
        "last_sync_seconds": lambda row: duration(row.last_sync_seconds),
        "error": _table_problems,
    },
}
"""Formatters for columns that do not just show the field of the same name."""


def _value(row: object, key: str) -> object:
    own = _VALUES.get(type(row), {}).get(key)
    return getattr(row, key) if own is None else own(row)
