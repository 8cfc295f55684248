"""What a daemon would answer about a made-up cluster: the JSON of the API, from one seed, and changed as the test says."""

import math
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any

from msgspec import convert, to_builtins

from pyminuteman import __version__
from pyminuteman.api import schema
from pyminuteman.views.summary import counts_if_many
from pyminuteman.vips.shown import with_title

STARTED_AT = datetime.now(UTC) - timedelta(minutes=10)
HOSTILE_SCRIPT = "globalThis.harmed=1"
"""What the hostile texts try to run; a page that shows them as text has no such variable."""
HOSTILE = (
    f"<img src=x onerror={HOSTILE_SCRIPT}>",
    f"</script><script>{HOSTILE_SCRIPT}</script>",
    f"\"'><svg onload={HOSTILE_SCRIPT}>",
    f"javascript:{HOSTILE_SCRIPT}//",
    "a\u202egnp.exe\x1b[31m",
)
SERVICES = ("web.marathon", "api.marathon", "search.marathon", "cache.marathon", "mail.marathon", "")


def _time(seconds: float) -> str:
    """So long after ten minutes ago: a page shows the times of today without the date."""
    return (STARTED_AT + timedelta(seconds=seconds)).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _vip_state(vip: dict[str, Any]) -> str:
    """As the daemon has it."""
    missing = [backend for backend in vip["backends"] if backend["state"] != "in"]
    if len(missing) == len(vip["backends"]):
        return "out" if missing else "empty"
    if any(backend["failing"] for backend in vip["backends"]):
        return "degraded"
    return "partial" if missing else "in"


def _outage(vip: dict[str, Any]) -> str:
    if vip["failed_open"]:
        return "failed_open"
    if any(backend["state"] == "in" for backend in vip["backends"]):
        return ""
    return "down" if any(backend["failing"] for backend in vip["backends"]) else "empty"


def _vip_finding(vip: dict[str, Any]) -> dict[str, Any]:
    state, total = _vip_state(vip), len(vip["backends"])
    if vip["failed_open"]:
        state, text = "out", " is down: all its backends fail their health checks"
    elif state == "empty":
        state, text = "out" if vip["refused"] else state, " refuses its clients: its source has no backend that is ready"
    elif state == "out":
        text = f" refuses its clients: all {total} backends are out"
    else:
        text = f": {_counts(vip['backends'])['in']} of {total} backends in use"
    since = min((backend["since"] for backend in vip["backends"] if backend["failing"]), default=None)
    return _finding(state, with_title(vip["name"] or vip["vip"], vip["title"]) + text, since=since, vip=vip["vip"])


def _in_brief(findings: list[dict[str, Any]], noun: str) -> list[dict[str, Any]]:
    return to_builtins(counts_if_many([finding["state"] for finding in findings], noun)) or findings


def _finding(state: str, text: str, **about: str | None) -> dict[str, Any]:
    return {"state": state, "text": text, "since": None, "node": None, "vip": None, **about}


def _counts(backends: list[dict[str, Any]]) -> dict[str, int]:
    return {state: sum(backend["state"] == state for backend in backends) for state in ("in", "held", "out")}


class PageCluster:
    """Nodes in a ring with chords, VIPs over them. ``me`` is the first node."""

    def __init__(self, nodes: int, vips: int = 3, backends: int = 12, seed: int = 1, hostile: bool = False) -> None:
        self.random = Random(seed)  # noqa: S311 - a made-up cluster
        self.hostile = hostile
        self.ids = [f"{self.random.getrandbits(128):032x}" for _ in range(nodes)]
        width = len(str(nodes))
        self.names = {
            node: f"rack{i % 8 + 1}-{i:0{width}}" if nodes > 8 else f"node-{i + 1}" for i, node in enumerate(self.ids)
        }
        if hostile:
            self.names.update(dict(zip(self.ids[1:], HOSTILE, strict=False)))
        self.states = dict.fromkeys(self.ids, "alive")
        self.since = dict.fromkeys(self.ids, 0.0)
        self.drained: dict[str, dict[str, str]] = {}
        chords = 1 if nodes <= 8 else 2
        ring = [(i, (i + 1) % nodes) for i in range(nodes)]
        far = [(i, self.random.randrange(nodes)) for i in range(nodes) for _ in range(chords)]
        self.links = sorted({(min(a, b), max(a, b)) for a, b in [*ring, *far] if a != b})
        self.vips = self._vips(vips, backends)
        self.sources = [
            {"name": "web", "place": "file:/etc/minuteman/vips.d", "state": "good", "age_seconds": 3.2, "reason": "",
             "vips": vips, "problems": []},
            {"name": "mesos", "place": "mesos:http://10.0.0.1:5050", "state": "good", "age_seconds": 1.1, "reason": "",
             "vips": 1, "problems": []},
        ]  # fmt: skip
        self.problems: list[dict[str, str]] = []
        self.floating: list[dict[str, Any]] = []
        self.without_release = {1}  # the members that are too old to tell theirs
        self.held_back: dict[str, Any] | None = None
        self.events: list[dict[str, Any]] = []
        self.oldest = 1
        self.life = "1" * 16
        self.now = 60.0
        self.looks = 0
        self.steady_rate: float | None = None  # connections a second for each unit of weight, in place of waves
        self._looked_at = datetime.now(UTC)
        self._connections: dict[tuple[str, str], float] = {}
        for kind, text in (
            ("source_good", "mesos: the leader is 10.0.0.1:5050; 1 VIP"),
            (
                "vip_added",
                f"{self.vips[0]['name'] or 'a VIP'}: {self.vips[0]['vip']}, {len(self.vips[0]['backends'])} backends",
            ),
            *(("member_up", f"{self.names[node]} is alive") for node in self.ids[1:6]),
            ("sync", f"{sum(len(vip['backends']) for vip in self.vips)} destinations added in 1.3 ms"),
        ):
            self.say(kind, text)

    def _vips(self, vips: int, backends: int) -> list[dict[str, Any]]:
        made = []
        for i in range(vips):
            name = (
                HOSTILE[i % len(HOSTILE)]
                if self.hostile
                else SERVICES[i % len(SERVICES)]
                if i < len(SERVICES)
                else f"service-{i}.marathon"
            )
            share = backends // vips + (i < backends % vips)
            made.append({
                "vip": f"tcp://198.18.{i // 250}.{i % 250 + 1}:{80 if i else 443}", "name": name, "host_ports": [],
                "addresses": [f"198.18.{i // 250}.{i % 250 + 1}"], "port": 80 if i else 443, "protocol": "tcp",
                "scheduler": "wlc", "principal": "", "sources": ["web"],
                "claimed_by": [self.names[self.ids[0]]], "failed_open": [], "title": HOSTILE[2] if self.hostile else "",
                "refused": 0,
                "backends": [self._backend(i, j) for j in range(share)],
            })  # fmt: skip
        return made

    def _backend(self, vip: int, index: int) -> dict[str, Any]:
        node = self.ids[(index * 7 + vip) % len(self.ids)]
        return {
            "address": f"10.{vip % 200}.{index // 250}.{index % 250 + 5}", "port": 8080, "agent": "", "node": self.names[node],
            "weight": 1 + index % 2, "effective_weight": 1 + index % 2, "state": "in", "reason": "", "cause": "",
            "detail": HOSTILE[0] if self.hostile else "", "health": None, "drain": None, "weight_set": None,
            "connections": {"active": 3 + index % 5, "inactive": 2},
            "outcomes": {"opened": 1200 + 17 * index, "failed": index % 3, "reset": 0, "latency_ms": 0.4 + index % 7 / 10},
            "since": _time(0), "ejections": 0, "slow_start_percent": None, "retried": 0,
            "checked": True, "failing": False, "failures": 0,
            "last_check": {"passed": True, "reason": "", "at": _time(590), "node": self.names[node]}
                          if node == self.ids[0] else None,
        }  # fmt: skip

    # What changes

    def say(self, kind: str, text: str) -> dict[str, Any]:
        event = {"id": len(self.events) + 1, "time": _time(self.now), "kind": kind, "text": text, "data": {}}
        self.now += 7.0
        self.events.append(event)
        return event

    def turn(self, index: int, state: str) -> dict[str, Any]:
        """The node is now alive, suspect or down, and its backends with it."""
        one = self.ids[index]
        self.states[one], self.since[one] = state, self.now
        held = {"alive": "in", "unheard": "in", "suspect": "held", "down": "out"}[state]
        for vip in self.vips:
            for backend in vip["backends"]:
                if backend["node"] == self.names[one]:
                    reason = "" if held == "in" else f"{self.names[one]} is {state}"
                    backend.update(state=held, reason=reason, effective_weight=backend["weight"] if held == "in" else 0)
                    backend["failures"] += held != "in" and not backend["failing"]
                    backend.update(since=_time(self.now), failing=held != "in")
        return self.say(f"member_{'up' if state == 'alive' else state}", f"{self.names[one]} is {state}")

    def drain(self, index: int, by: str, reason: str) -> dict[str, Any]:
        one = self.ids[index]
        self.drained[one] = {"by": by, "at": _time(self.now), "reason": reason}
        for vip in self.vips:
            for backend in vip["backends"]:
                if backend["node"] == self.names[one]:
                    backend.update(state="held", reason="an operator drains it", cause="drained", effective_weight=0)
                    backend.update(drain=self.drained[one], failing=False, since=_time(self.now))
        return self.say("drained", f"{self.names[one]} is drained by {by} on {self.names[self.ids[0]]}: {reason}")

    def fail(self, vip: int, backends: int) -> None:
        """So many backends of a VIP fail their health checks."""
        for backend in self.vips[vip]["backends"][:backends]:
            check = {"passed": False, "reason": "connection refused", "at": None, "node": backend["node"]}
            backend.update(
                state="out", reason="it fails its health check", effective_weight=0, last_check=check, since=_time(self.now)
            )
            backend.update(failing=True, failures=backend["failures"] + 1)
            place = f"{self.vips[vip]['vip']}: {backend['address']}:{backend['port']}"
            self.say("backend_out", f"{place} is left out: it fails its health check")

    def fail_open(self, vip: int) -> None:
        """All backends of a VIP fail their health checks, and it goes on using them."""
        self.vips[vip]["failed_open"] = ["it fails its health check"]
        for backend in self.vips[vip]["backends"]:
            check = {"passed": False, "reason": "answered 503", "at": None, "node": backend["node"]}
            backend.update(failing=True, failures=backend["failures"] + 1, last_check=check, since=_time(self.now))
        name = with_title(self.vips[vip]["vip"], self.vips[vip]["title"])
        self.say("failed_open", f"{name} is down: all its backends fail their health checks")

    def give_title(self, vip: int, title: str) -> None:
        """Only a VIP with a fixed address has a title, so it loses its name."""
        self.vips[vip].update(name="", title=title)

    # What is answered

    def parts(self) -> dict[str, Any]:
        """What the page is rendered of; an answer that the daemon could not give is refused."""
        return {
            "status": convert(self.status(), schema.Status),
            "members": convert(self.members(), schema.Members),
            "backends": convert(self.backends(), schema.Backends),
            "topology": convert(self.topology(), schema.Topology),
            "events": convert(self.since_event(0), schema.Events),
        }

    def status(self) -> dict[str, Any]:
        states = list(self.states.values())
        held = self.held_back
        number = sum(len(vip["backends"]) for vip in self.vips)
        return {
            "version": 1, "software": __version__,
            "time": _time(self.now), "cluster": HOSTILE[0] if self.hostile else "production",
            "problems": self.problems, "state": "held" if held else "degraded" if self.problems else "running",
            "sources": self.sources,
            "node": {"id": self.ids[0], "name": self.names[self.ids[0]], "endpoint": "10.0.0.1:61420",
                     "addresses": ["10.0.0.1"], "epoch": 1, "started_at": _time(0)},
            "store": {"engine": "gossip", "ready": True, "problem": "", "entries": number},
            "members": {word: states.count(word) for word in ("alive", "suspect", "down", "left", "unheard")},
            "kernel": [{"namespace": "", "services": len(self.vips), "destinations": number, "last_sync_at": _time(58),
                        "last_sync_seconds": 0.0013, "syncs": 3, "draining": 0, "held_back": held, "foreign": [], "error": ""}],
            "host": [{"step": word, "ok": True, "reason": ""}
                     for word in ("modules", "sysctls", "addresses", "masquerade", "guard")],
            "faults": {"counts": {}, "shown": []}, "untold": [], "summary": self.summary(), "floating": self.floating,
        }  # fmt: skip

    def summary(self) -> dict[str, Any]:
        """What the daemon would say first: see tests/views/test_summary.py."""
        troubled = sorted((state, node) for node, state in self.states.items() if state in {"down", "suspect", "unheard"})
        nodes = [
            _finding(state, f"{self.names[vip]} {state}", since=_time(self.since[vip]), node=self.names[vip])
            for state, vip in troubled
        ]
        of_vips = [_vip_finding(vip) for vip in self.vips]
        down, degraded, empty = ([row for row in of_vips if row["state"] == state] for state in ("out", "degraded", "empty"))
        vips = down + degraded
        more = [_finding("more", f"{len(vips) - 5} more VIPs")] if len(vips) > 5 else []
        problems = [_finding("problem", problem["text"]) for problem in self.problems]
        found = [*nodes, *vips[:5], *more, *problems, *empty[:5]]
        brief = [*_in_brief(nodes, "node"), *_in_brief(down, "VIP"), *_in_brief(degraded, "VIP"), *problems]
        brief += _in_brief(empty, "VIP")
        drains = [(self.names[target], drain) for target, drain in self.drained.items() if drain]
        drained = [
            _finding(
                "drained",
                f"{name} drained by {drain['by']} on {self.names[self.ids[0]]}: {drain['reason']}",
                since=drain["at"],
                node=name,
            )
            for name, drain in drains
        ]
        verdict = "bad" if any(item["state"] == "out" for item in found) else "degraded" if found else "good"
        text = "; ".join(item["text"] for item in found) or f"All is well: {len(self.vips)} VIPs, {len(self.ids)} nodes"
        return {"verdict": verdict, "text": text, "findings": found, "drained": drained, "brief": brief}

    def members(self) -> dict[str, Any]:
        rows = []
        for i, node in enumerate(self.ids):
            near = [self.ids[b if a == i else a] for a, b in self.links if i in (a, b)] if len(self.ids) <= 60 else []
            rows.append({
                "id": node, "name": self.names[node], "label": self.names[node], "status": self.states[node],
                "since": _time(self.since[node]), "endpoint": f"10.0.{i // 250}.{i % 250 + 1}:61420",
                "addresses": [f"10.0.{i // 250}.{i % 250 + 1}"], "tags": {}, "keys": ["0a1b2c3d"], "epoch": 1,
                "neighbours": near, "drained": node in self.drained, "drain": self.drained.get(node),
                "backends": self._backends_of(node), "me": i == 0,
                "release": None if i in self.without_release else __version__,
            })  # fmt: skip
        return {"version": 1, "members": rows}

    def _backends_of(self, one: str) -> int:
        return sum(backend["node"] == self.names[one] for vip in self.vips for backend in vip["backends"])

    def topology(self) -> dict[str, Any]:
        nodes = [
            {
                "id": node,
                "name": self.names[node],
                "label": self.names[node],
                "status": self.states[node],
                "backends": self._backends_of(node),
                "drained": node in self.drained,
            }
            for node in self.ids
        ]
        up = [self.states[node] != "down" for node in self.ids]
        links = [[self.ids[a], self.ids[b]] for a, b in self.links if up[a] and up[b]]
        return {"version": 1, "me": self.ids[0], "nodes": nodes, "links": links}

    def backends(self) -> dict[str, Any]:
        refused = []
        if self.hostile:
            refused = [{"vip": HOSTILE[1], "claimant": {"source": HOSTILE[2], "principal": ""}, "node": HOSTILE[0],
                        "reason": HOSTILE[3], "detail": HOSTILE[4], "backend": None}]  # fmt: skip
        vips = [
            {**vip, "counts": _counts(vip["backends"]), "state": _vip_state(vip), "outage": _outage(vip)} for vip in self.vips
        ]
        return {"version": 1, "vips": vips, "refused": refused, "conflicts": [HOSTILE[0]] if self.hostile else []}

    def history(self) -> dict[str, Any]:
        """A quarter of an hour, which has just ended."""
        curves = []
        for i, vip in enumerate(self.vips):
            rates = [self._rate(i, vip, at) for at in range(-90, 0)]
            whole, volumes = [round(rate) for rate in rates], [round(rate * 8_840) for rate in rates]
            curves.append({"vip": vip["vip"], "connections": whole, "bytes": volumes, "exact_connections": rates})
        now = datetime.now(UTC)
        times = [(now + timedelta(seconds=10 * at)).isoformat() for at in range(-90, 0)]
        return {"version": 1, "times": times, "vips": curves, "left_out": 0}

    def _rate(self, index: int, vip: dict[str, Any], at: float) -> float:
        return sum(backend["weight"] for backend in vip["backends"]) * self._rate_per_weight(index, at)

    def _rate_per_weight(self, index: int, at: float) -> float:
        if self.steady_rate is not None:
            return self.steady_rate
        wave = 1 + 0.35 * math.sin(at / 7 + index) + 0.12 * math.sin(at * 1.7 + 2 * index) + 0.1 * self.random.random()
        return 9 * wave / (index % 10 + 1)

    def statistics(self) -> dict[str, Any]:
        self.looks += 1
        now = datetime.now(UTC)
        seconds, self._looked_at = (now - self._looked_at).total_seconds(), now
        services = []
        for i, vip in enumerate(self.vips):
            rows, each = [], self._rate_per_weight(i, self.looks)
            for backend in vip["backends"]:
                rate = backend["effective_weight"] * each
                rows.append({"address": backend["address"], "port": backend["port"], "weight": backend["effective_weight"],
                             **backend["connections"],
                             **self._counted((vip["vip"], backend["address"]), rate, seconds)})  # fmt: skip
            rate = sum(row["weight"] for row in rows) * each
            counted = self._counted((vip["vip"], ""), rate, seconds)
            services.append({"service": vip["vip"], "vip": vip["vip"], **counted, "backends": rows})
        return {"version": 1, "time": now.isoformat(), "services": services}

    def _counted(self, row: tuple[str, str], rate: float, seconds: float) -> dict[str, Any]:
        """The totals and rates of a row after more seconds at this rate. They are whole numbers, as the kernel's are."""
        total = self._connections[row] = self._connections.get(row, 1000) + rate * seconds
        sizes = {"connections": 1, "in_bytes": 640, "out_bytes": 8_200, "in_packets": 7, "out_packets": 9}
        totals = {f"{name}_total": int(total * size) for name, size in sizes.items()}
        return {**totals, "rates": {name: round(rate * size) for name, size in sizes.items()}}

    def since_event(self, since: int, life: str = "") -> dict[str, Any]:
        since = since if life in {"", self.life} else 0
        kept = [event for event in self.events if event["id"] >= self.oldest]
        chosen = [event for event in kept if event["id"] > since]
        return {"version": 1, "life": self.life, "events": chosen, "oldest": self.oldest, "newest": len(self.events)}


def incident() -> PageCluster:
    """500 VIPs, of which four are short of a backend and one, "shop", is dead. All five come late by name."""
    cluster = PageCluster(5, vips=500, backends=1000)
    for vip in (240, 310, 420, 480):
        cluster.fail(vip, 1)
    cluster.give_title(499, "shop")
    cluster.fail_open(499)
    return cluster
