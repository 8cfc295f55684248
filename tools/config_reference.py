"""Write what is known of the daemon's configuration to where people and programs read it: python tools/config_reference.py.

That is docs/reference/configuration.md, the comments of examples/config/full.toml (its values stay), and the JSON Schema in the package.
With ``--check`` nothing is written, and the exit code is 1 when something is out of date.
"""

from __future__ import annotations

import ast
import inspect
import json
import re
import sys
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any, Final

from pyminuteman.config import settings
from pyminuteman.config.changes import takes_restart
from pyminuteman.config.description import describe
from pyminuteman.config.settings import SECTIONS
from pyminuteman.plain.readers import Reader

ROOT: Final = Path(__file__).resolve().parents[1]
REFERENCE: Final = ROOT / "docs/reference/configuration.md"
EXAMPLE: Final = ROOT / "examples/config/full.toml"
SCHEMA: Final = ROOT / "pyminuteman/daemon/config.schema.json"
_WIDTH: Final = 118

_HEAD: Final = """# Configuration of the daemon

The file is `/etc/minuteman/config.toml`, or that of `minuteman run --config`. This is enough for a node:

```toml
[cluster]
contacts = ["10.0.0.1", "10.0.0.2"]
key_file = "/etc/minuteman/cluster.key"

[[source]]
name = "files"
place = "file:/etc/minuteman/vips.d"
```

`minuteman check-config` checks it; with `-o json` it prints all keys in force. [`full.toml`](../../examples/config/full.toml) has every key
with longer notes, beside [shorter examples](../../examples/config); editors can use the
[JSON Schema](../../pyminuteman/daemon/config.schema.json). `tools/config_reference.py` writes this page.

## Where values come from

Later ones win:

1. The file, and `conf.d/*.toml` beside it in the order of their names. `[[source]]` and `[[policy.rule]]` add up; any other key that two files
   set is an error.
2. Environment variables `MINUTEMAN_SECTION_KEY`, such as `MINUTEMAN_STORE_ETCD_PREFIX`; an unknown one is an error. Lists have commas, tags are
   `NAME=VALUE,NAME=VALUE`. Sources and rules are set in files only.
3. `--set node.name=web-1` on the command line.

An error names file, line and key, and what is accepted; nothing is changed then.

Addresses are IP addresses, so that no daemon waits for DNS; only `cluster.contacts` may have names. Paths are absolute. Secrets are in files of
their own, so everybody may read this one; give a source a `token-file` instead of a password in its URL.

## Combinations that are refused

| what | remedy |
|---|---|
| others can reach the node, and there is no key | `cluster.key_file`, or `cluster.insecure = true` |
| `key_file` or `token_file` is readable by others, or a symbolic link | `chmod 600` |
| everybody can read or write a private key, or etcd's token or password | `chmod 640` |
| the API on TCP without token or client certificates; beyond loopback without TLS | `api.token_file`, `api.cert`, `api.key` |
| a range of names, or a rule's `vip_networks`, contains an address of this node | another network; for a rule, add the hosts' network to `policy.denied` |
| two of `node.bind`, `api.tcp` and `names.dns_bind` are the same | another port |
| a `push:` source without the API | `api.socket` |

Warnings only: names or rules in networks that are not managed, rules that never apply, ignored settings, missing files.

## Reloading

`minuteman reload`, `SIGHUP` or `POST /v1/reload` apply the sections marked so below, and the files of keys, tokens and certificates, as a whole
or not at all ([rules](../internals/daemon.md#reloading)). Changes that need a restart are listed.
"""

_SECTIONS: Final[Mapping[str, str]] = {
    "node": "",
    "membership": "Constants in place of those of `node.profile`, the same on all nodes; rarely needed. Defaults are those of the profile `lan`. "
    "See [membership](../internals/membership.md).",
    "cluster": "",
    "store": "How nodes share their VIPs. See [the store](../internals/store.md) and [etcd](../etcd-store.md).",
    "store.etcd": "Ignored unless `store.engine` is `etcd`.",
    "store.limits": "What the store holds at most; the same on all nodes. A limit that is reached is reported, and removes nothing.",
    "source": "Where VIPs come from; any number, whose VIPs are joined. See [sources](../sources/README.md).",
    "source.health": "Checks of this source's backends, within its `[[source]]`; defaults are the values of `[health]`.",
    "policy": "Who may claim which VIP. See [policy](../policy.md).",
    "policy.rule": "The first rule that matches a claimant applies; without a match the claim is refused, so `rule = []` refuses all. Without this table one "
    "rule has the defaults below, and sources that operators write may have VIPs at any managed address.",
    "names": "",
    "ipvs": "",
    "health": "How this node checks backends, where their VIP and their source do not say. See [health](../health.md).",
    "host": "What is set up on the host, as by `minuteman doctor --fix`. See [host set-up](../doctor.md#what-set-up-does).",
    "namespaces": "",
    "api": "Who may query and control the daemon. See [API](api.md).",
    "log": "",
}
"""What is said of a table where its class's docstring says too little."""

_BRIEF: Final[Mapping[str, str]] = {
    "membership.active_view_size": "Links that a node keeps.",
    "membership.passive_view_size": "Spare contacts that it remembers; at least `active_view_size`.",
    "membership.active_random_walk_length": "Hops of a forwarded join until it ends in a link.",
    "membership.passive_random_walk_length": "Hops left when it also enters a passive view.",
    "membership.shuffle_active_size": "Members of the active view in a shuffle.",
    "membership.shuffle_passive_size": "Members of the passive view in it.",
    "membership.shuffle_time_to_live": "Hops of a shuffle.",
    "membership.shuffle_interval_seconds": "Mean time between two.",
    "membership.join_timeout_seconds": "Before the next contact is asked. Above the worst round trip.",
    "membership.join_rate_per_second": "Joins that a node with all its links accepts; it sends others on.",
    "membership.neighbor_timeout_seconds": "For a request to become neighbours. Above the worst round trip.",
    "membership.neighbor_retry_seconds": "First pause between searches for a neighbour; it doubles.",
    "membership.neighbor_retry_max_seconds": "Longest pause.",
    "membership.heartbeat_interval_seconds": "Mean time between heartbeats to a neighbour.",
    "membership.heartbeat_jitter": "Share of it by which each is early or late.",
    "membership.timeout_min_seconds": "Least time for an answer, however short the round trips.",
    "membership.timeout_max_seconds": "Most time for an answer, unless local health stretches it.",
    "membership.round_trip_window": "Round trips remembered of each neighbour.",
    "membership.indirect_probes": "Others asked to probe a silent neighbour.",
    "membership.direct_failure_seconds": "When to drop a neighbour that only others hear.",
    "membership.local_health_max": "Highest local-health score; timeouts are multiplied by the score and one.",
    "membership.timeout_stretched_max_seconds": "Longest timeout after that.",
    "membership.stall_seconds": "A timer this late is a stall of this process, and judges nobody.",
    "membership.orphan_grace_seconds": "How long a member without any path, accused by nobody, stays alive.",
    "membership.down_after_seconds": "From suspect to down: longer than the freezes to forgive.",
    "membership.forget_after_seconds": "How long an unreachable member is remembered and tried.",
    "membership.heal_interval_seconds": "Scale of the pause between these attempts.",
    "membership.gossip_batch_seconds": "How long a change waits for others to share its datagram.",
    "membership.gossip_urgent_seconds": "The same for a failure.",
    "membership.repair_after_seconds": "How long two tables differ before they are compared.",
    "membership.multicast_announce_seconds": "Delay of announcing packets to neighbours that were not sent them.",
    "membership.multicast_request_seconds": "When an announced packet is asked for.",
    "membership.multicast_keep_seconds": "How long packets are kept for those who missed them.",
    "membership.multicast_keep_bytes": "How much of them; the oldest go first.",
    "membership.multicast_time_to_live": "Hops of a packet.",
    "membership.members_max": "Members remembered; further ones are dropped and counted.",
    "membership.datagram_max_bytes": "Below every path's MTU; larger messages use TCP.",
    "membership.payload_max_bytes": "Of a multicast.",
    "membership.tags_max_bytes": "Names and values of a node's tags together.",
    "membership.clock_skew_max_seconds": "How far ahead a peer's clock may be; its records are refused beyond.",
}
"""For the table of the page, where the docstring says more than it has room for."""
_OPEN_DEFAULTS: Final = {"ipvs.managed": "those of names and policy", "api.metrics_labels": "all six"}


def _in_order() -> dict[str, dict[str, Reader]]:
    """The keys of each table, in the order of the example."""
    found: dict[str, dict[str, Reader]] = {section: {} for section in settings.KEYS}
    section = ""
    for line in EXAMPLE.read_text().splitlines():
        if line.startswith("["):
            section = line.strip("[]")
        elif line and not line.startswith("#"):
            key = line.partition(" = ")[0]
            found[section][key] = settings.KEYS[section][key]
    return {section: found[section] | keys for section, keys in settings.KEYS.items()}


KEYS: Final = _in_order()


def field_texts(kind: type) -> dict[str, str]:
    """What the docstrings below the fields of a class say, for people; of those that it inherits, too."""
    found = field_texts(kind.__base__) if is_dataclass(kind.__base__) else {}
    (tree,) = ast.parse(textwrap.dedent(inspect.getsource(kind))).body
    before = ""
    for node in getattr(tree, "body", []):
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            before = node.target.id
        elif before and isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            found[before] = for_people(str(node.value.value))
            before = ""
    return found


def for_people(text: str) -> str:
    """A docstring as Markdown, on one line."""
    text = re.sub(r":\w+:`~?(?:[\w.]+\.)?(\w+)`", r"`\1`", " ".join(text.split())).replace("``", "`")
    return re.sub(r"\bNone\b", "Empty", text)


def texts() -> dict[str, str]:
    """What every key means."""
    said = {section: field_texts(kind) for section, kind in SECTIONS.items()}
    return {f"{section}.{key}": said[section][key] for section, keys in KEYS.items() for key in keys}


def brief(name: str, text: str) -> str:
    """For the table, which has a column for what is accepted; of membership's constants a few words: the example has all of it."""
    if name.startswith("source.health."):
        return "See `[health]`."
    said = r"[\d.,]+ to [\d.,]*\d"
    text = re.sub(rf" \({said}\)|, {said}(?=[.,;])", "", text)
    return _BRIEF.get(name) or re.sub(
        r"[,:] \d+ to \d+ (?:bytes of printable text|characters|letters, digits, `.`, `_` and `-`)", "", text
    )


def intro(section: str) -> str:
    """What a table is for."""
    doc = for_people((SECTIONS[section].__doc__ or "").partition(": ")[2])
    return _SECTIONS[section] or doc[0].upper() + doc[1:]


def defaults() -> dict[str, Any]:
    """What counts when a key is left out; those that have no default are not there."""
    plain = describe(settings.Configuration())
    found: dict[str, Any] = {}
    for section, keys in KEYS.items():
        if section in {"source", "source.health"}:
            continue
        table: Any = plain
        for part in section.split("."):
            table = table[part]
        table = table[0] if section == "policy.rule" else table
        found |= {f"{section}.{key}": table[key] for key in keys}
    found |= {f"source.{field.name}": field.default for field in fields(settings.SourceConfig) if field.name in KEYS["source"]}
    return {
        key: value for key, value in found.items() if key not in _OPEN_DEFAULTS and key not in {"source.name", "source.place"}
    }


def kind_text(schema: Mapping[str, Any]) -> str:
    """What is accepted, in a few words."""
    match schema:
        case {"enum": words}:
            return ", ".join(f"`{word}`" for word in words)
        case {"title": title}:
            return str(title)
        case {"type": "array", "items": items}:
            return f"list: {re.sub(r'^an? ', '', kind_text(items))}"
        case {"type": "boolean"}:
            return "boolean"
        case {"type": kind, "minimum": low, "maximum": high}:
            return f"{'integer ' if kind == 'integer' else ''}{low:,}\N{EN DASH}{high:,}"
    raise AssertionError(schema)


def default_text(key: str, known: Mapping[str, Any]) -> str:
    """A key's default, as TOML has it."""
    if key in {"source.name", "source.place"}:
        return "required"
    if key.startswith("source.health."):
        return "the same"
    if key in _OPEN_DEFAULTS:
        return _OPEN_DEFAULTS[key]
    value = known[key]
    value = int(value) if isinstance(value, float) and value.is_integer() else value
    return f"`{json.dumps(value)}`"


def header(section: str) -> str:
    """As a TOML file has it."""
    return f"[[{section}]]" if section in {"source", "policy.rule"} else f"[{section}]"


def reference() -> str:
    """The page for people."""
    known, meanings = defaults(), texts()
    parts = [_HEAD]
    for section, keys in KEYS.items():
        parts += [f"## `{header(section)}`\n", f"{intro(section)} {applies(section, keys)}\n"]
        parts += ["| Key | Accepted | Default | Meaning |", "|---|---|---|---|"]
        for key, reader in keys.items():
            name = f"{section}.{key}"
            cells = (
                f"`{key}`",
                re.sub(r"^an? |absolute |, or empty$", "", kind_text(reader.schema)),
                default_text(name, known),
                brief(name, meanings[name]),
            )
            parts.append(f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in cells)} |")
        parts.append("")
    return "\n".join(parts)


def applies(section: str, keys: Iterable[str]) -> str:
    """When changes of a table count."""
    restart = [key for key in keys if takes_restart(f"{section}.{key}")]
    reload = [key for key in keys if key not in restart]
    rule, others = ("Needs a restart", reload) if len(restart) > len(reload) else ("Applies on reload", restart)
    return rule + (f", except {' and '.join(f'`{key}`' for key in others)}" if others else "") + "."


def example(text: str) -> str:
    """The example with what every key means above the first of its name; its values and their order stay."""
    meanings = texts()
    lines = ["# Every key there is. What is not needed can be left out; docs/reference/configuration.md has the defaults.",
             "# The comments are written by tools/config_reference.py."]  # fmt: skip
    section = ""
    told: set[str] = set()
    for line in text.splitlines():
        if not line or line.startswith("#"):
            continue
        if line.startswith("["):
            section = line.partition("#")[0].strip().strip("[]")
            lines.append("")
            lines += [] if section in told else comment(re.sub(r" See \[.*\)\.$", "", intro(section)))
            told.add(section)
        else:
            name = f"{section}.{line.partition('=')[0].strip()}"
            if name not in told:
                lines += ["", *comment(meanings[name])]
            told.add(name)
        lines.append(line)
    return "\n".join(lines) + "\n"


def comment(text: str) -> list[str]:
    """A text as comments."""
    return textwrap.wrap(text.replace("`", ""), _WIDTH, initial_indent="# ", subsequent_indent="# ")


def schema() -> dict[str, Any]:
    """The JSON Schema of one whole file."""
    meanings, known = texts(), defaults()
    tables = {section: _table_schema(section, meanings, known) for section in KEYS}
    for section in (name for name in KEYS if "." in name):
        outer, _, key = section.rpartition(".")
        table = tables.pop(section)
        tables[outer]["properties"][key] = {"type": "array", "items": table} if header(section).startswith("[[") else table
    tables["source"]["required"] = ["name", "place"]
    tables["source"] = {"type": "array", "items": tables["source"]}
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Configuration of pyminuteman's daemon (TOML)",
        "type": "object",
        "additionalProperties": False,
        "properties": tables,
    }


def _table_schema(section: str, meanings: Mapping[str, str], known: Mapping[str, Any]) -> dict[str, Any]:
    properties: dict[str, Any] = {}
    for key, reader in KEYS[section].items():
        name = f"{section}.{key}"
        properties[key] = dict(reader.schema) | {"description": meanings[name]}
        if name in known:
            properties[key]["default"] = known[name]
    return {"type": "object", "description": intro(section), "additionalProperties": False, "properties": properties}


def written() -> Iterator[tuple[Path, str]]:
    """All that is written."""
    yield REFERENCE, reference()
    yield EXAMPLE, example(EXAMPLE.read_text())
    yield SCHEMA, json.dumps(schema(), indent=2) + "\n"


def main() -> int:
    """Write, or check."""
    stale = [path for path, text in written() if not path.exists() or path.read_text() != text]
    if "--check" in sys.argv:
        for path in stale:
            sys.stderr.write(f"{path.relative_to(ROOT)} is out of date: python tools/config_reference.py\n")
        return int(bool(stale))
    for path, text in written():
        path.write_text(text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
