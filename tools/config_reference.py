"""Write what is known of the daemon's configuration to where people and programs read it: python tools/config_reference.py.

That is docs/reference/configuration.md, docs/internals/membership-settings.md, the comments of examples/config/full.toml (its
values stay), and the JSON Schema in the package.
With ``--check`` nothing is written, and the exit code is 1 when something is out of date.
"""

import ast
import inspect
import json
import re
import sys
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields, is_dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

from pyminuteman.config import settings
from pyminuteman.config.changes import takes_restart
from pyminuteman.config.description import describe
from pyminuteman.config.settings import SECTIONS
from pyminuteman.parsing.readers import Reader

ROOT: Final = Path(__file__).resolve().parents[1]
REFERENCE: Final = ROOT / "docs/reference/configuration.md"
MEMBERSHIP: Final = ROOT / "docs/internals/membership-settings.md"
EXAMPLE: Final = ROOT / "examples/config/full.toml"
SCHEMA: Final = ROOT / "pyminuteman/daemon/config.schema.json"
_WIDTH: Final = 118

_HEAD: Final = """# Configuration of the daemon

The daemon reads `/etc/minuteman/config.toml`, or the file that `minuteman run --config` names. This is enough for a node:

```toml
[cluster]
contacts = ["10.0.0.1", "10.0.0.2"]
key_file = "/etc/minuteman/cluster.key"

[ipvs]
managed = ["198.18.0.0/15", "fd01:c::/64"] # where VIPs may have their addresses

[[source]]
name = "files"
place = "file:/etc/minuteman/vips.d"
```

`minuteman check-config` checks the file, and with `-o json` it prints the value of every key. \
[`full.toml`](../../examples/config/full.toml) is an
example with every key, and there are [shorter examples](../../examples/config) beside it. Editors can use the
[JSON Schema](../../pyminuteman/daemon/config.schema.json). `tools/config_reference.py` writes this page.

## Where values come from

Each of these overrides the ones before it:

1. The file, and `conf.d/*.toml` beside it in the order of their names. \
The `[[source]]` and `[[policy.rule]]` tables of all files are
   combined. It is an error if two files set any other key.
2. Environment variables `MINUTEMAN_SECTION_KEY`, such as `MINUTEMAN_STORE_ETCD_PREFIX`. An unknown one is an error. \
Separate the items of a
   list with commas, and write tags and ports as `NAME=VALUE,NAME=VALUE`. Sources and rules can be set only in files.
3. `--set node.name=web-1` on the command line.

An error message names the file, the line and the key, and says which values are accepted. \
An invalid configuration changes nothing.

Addresses must be IP addresses, so that the daemon never waits for DNS. Only `cluster.contacts` also accepts names. \
Paths must be absolute.
Secrets go in separate files, so the configuration itself may be readable by everybody. \
Give a source a `token-file` instead of a password in its URL.

## Combinations that are refused

| What is wrong | What to do |
|---|---|
| Other hosts can reach the node, and it has no key. | Set `cluster.key_file`, or `cluster.insecure = true`. |
| Others can read `key_file` or `token_file`, or it is a symbolic link. | Name the file itself, and run `chmod 600` on it. |
| Everybody can read or write a private key, or etcd's token or password. | Run `chmod 640` on the file. |
| The API is on TCP without tokens or client certificates. | Set `api.token_file` or `api.client_ca`. |
| The API listens beyond loopback without TLS. | Set `api.cert` and `api.key`. |
| A range for names contains an address of this node. | Choose another range. |
| A rule's `vip_networks` contains an address of this node. | Choose another network, or add the hosts' to `policy.denied`. |
| Two of `node.bind`, `api.tcp` and `names.dns_bind` are the same. | Choose another port. |
| There is a `push:` source, but no API. | Set `api.socket`. |

The daemon only warns about names or rules in networks that are not managed, rules that never apply, ignored settings \
and missing files.

## Reloading

`minuteman reload`, `SIGHUP` or `POST /v1/reload` reload the sections that are marked "Applies on reload" below, and \
the key, token and
certificate files. A reload applies either all changes or none ([details](../internals/daemon.md#reloading)), and lists the \
changes that need a restart.
"""

_MEMBERSHIP_HEAD: Final = """# Membership settings

This page lists the keys of `[membership]` in the daemon's [configuration file](../reference/configuration.md). \
They tune the protocol by which
nodes keep track of each other. Try another `node.profile` before you change any of them. \
`tools/config_reference.py` writes this page.
"""

_MEMBERSHIP_POINTER: Final = """## `[membership]`

This table overrides single constants of `node.profile`, and is rarely needed. \
[Membership settings](../internals/membership-settings.md) lists its keys.
"""

_SECTIONS: Final[Mapping[str, str]] = {
    "node": "",
    "membership": (
        "These keys override constants of `node.profile`, and are rarely needed. Use the same values on all nodes. "
        "The defaults are those of the profile `lan`. See [membership](../internals/membership.md)."
    ),
    "cluster": "",
    "store": "How nodes share their VIPs. See [the store](../internals/store.md) and [etcd](../etcd-store.md).",
    "store.etcd": "How to connect to etcd. This table is ignored unless `store.engine` is `etcd`.",
    "store.limits": (
        "The store's size limits, which must be the same on all nodes. "
        "When a limit is reached, the node reports it and keeps the existing entries."
    ),
    "source": (
        "Where VIPs come from. You may have any number of sources, and their VIPs are merged. "
        "See [sources](../sources/README.md)."
    ),
    "source.health": (
        "The health checks of one source's backends. Put this table after its `[[source]]`. "
        "The defaults are the values of `[health]`."
    ),
    "policy": "Which sources may define which VIPs. See [policy](../policy.md).",
    "policy.rule": (
        "The first rule that matches a VIP's source and principal applies. If none matches, the VIP is refused, so `rule = []` "
        "refuses all VIPs. If you write no rules, one rule with the defaults below applies, and sources that operators write, "
        "such as files, may use any managed address."
    ),
    "names": "",
    "ipvs": "",
    "health": "How this node checks backends, unless their VIP or their source overrides it. See [health](../health.md).",
    "host": (
        "What the daemon sets up on the host. `minuteman doctor --fix` makes the same changes. "
        "See [host set-up](../doctor.md#what-set-up-does)."
    ),
    "namespaces": "",
    "api": "Who may query and control the daemon. See [API](api.md).",
    "log": "",
}
"""What is said of a table where its class's docstring says too little."""

_BRIEF: Final[Mapping[str, str]] = {
    "membership.active_view_size": "How many neighbours a node keeps links to.",
    "membership.passive_view_size": "How many spare contacts a node remembers. It must be at least `active_view_size`.",
    "membership.active_random_walk_length": "How many hops a join request travels before it results in a link.",
    "membership.passive_random_walk_length": (
        "How many hops are left when the joining node is also recorded as a spare contact."
    ),
    "membership.shuffle_active_size": "How many neighbours a node lists in a shuffle, the periodic exchange of contacts.",
    "membership.shuffle_passive_size": "How many spare contacts a node lists in a shuffle.",
    "membership.shuffle_time_to_live": "How many hops a shuffle travels.",
    "membership.shuffle_interval_seconds": "The mean time between two shuffles.",
    "membership.join_timeout_seconds": (
        "How long to wait for a contact before trying the next. Keep it above the longest round trip."
    ),
    "membership.join_rate_per_second": "How many joins a node accepts once it has all its links. It redirects the rest.",
    "membership.neighbor_timeout_seconds": (
        "How long a node has to answer a request to become a neighbour. Keep it above the longest round trip."
    ),
    "membership.neighbor_retry_seconds": "The first pause between searches for a neighbour. It doubles each time.",
    "membership.neighbor_retry_max_seconds": "The longest pause between searches for a neighbour.",
    "membership.heartbeat_interval_seconds": (
        "The mean time between heartbeats to a neighbour. If neither you nor the profile sets it, the neighbours take turns, "
        "and each gets one every 0.2 to 0.7 s."
    ),
    "membership.heartbeat_jitter": "The share of that interval by which a heartbeat may be early or late.",
    "membership.timeout_min_seconds": "The shortest timeout for an answer, however fast the network is.",
    "membership.timeout_max_seconds": "The longest timeout for an answer, unless the node's own stalls extend it.",
    "membership.round_trip_window": "How many round-trip times are remembered for each neighbour.",
    "membership.indirect_probes": "How many other members are asked to probe a silent neighbour.",
    "membership.direct_failure_seconds": (
        "How long a neighbour may answer only through other members before its link is dropped."
    ),
    "membership.local_health_max": (
        "The highest score that a node gives its own stalls. It multiplies its timeouts by the score plus one."
    ),
    "membership.timeout_stretched_max_seconds": "The longest timeout after that multiplication.",
    "membership.stall_seconds": (
        "If a timer is this late, the node assumes that it was stalled itself, and extends its deadlines."
    ),
    "membership.orphan_grace_seconds": "How long an unreachable member counts as alive if no node reports it as failed.",
    "membership.down_after_seconds": (
        "How long a member is suspect before it is down. Set it above the longest freeze that you want to tolerate."
    ),
    "membership.forget_after_seconds": "How long an unreachable member stays among the members.",
    "membership.heal_interval_seconds": "The base pause between attempts to reach an unreachable member.",
    "membership.gossip_batch_seconds": "How long a change waits so that it can share a datagram with others.",
    "membership.gossip_urgent_seconds": "The same delay for reports of a failure.",
    "membership.repair_after_seconds": "How long the member tables of two neighbours may differ before they are compared.",
    "membership.multicast_announce_seconds": (
        "How long a node waits before it announces a packet to neighbours that it was not sent to."
    ),
    "membership.multicast_request_seconds": "How long a node waits for an announced packet before it requests it.",
    "membership.multicast_keep_seconds": "How long packets are kept for nodes that missed them.",
    "membership.multicast_keep_bytes": "The total size of the packets that are kept. The oldest are dropped first.",
    "membership.multicast_time_to_live": "How many hops a multicast packet may travel.",
    "membership.members_max": "How many members a node remembers. Further ones are dropped and counted.",
    "membership.datagram_max_bytes": "The largest datagram. Keep it below the MTU of every path; larger messages use TCP.",
    "membership.payload_max_bytes": "The largest payload of a multicast packet.",
    "membership.tags_max_bytes": "The largest total size of the names and values of a node's tags.",
    "membership.clock_skew_max_seconds": "How far ahead another node's clock may be before its records are refused.",
}
"""For the table of the page, where the docstring says more than it has room for."""
_OPEN_DEFAULTS: Final = {"ipvs.managed": "the networks of `[names]` and `[policy]`", "api.metrics_labels": "all six"}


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


@cache
def texts() -> dict[str, str]:
    """What every key means."""
    said = {section: field_texts(kind) for section, kind in SECTIONS.items()}
    return {f"{section}.{key}": said[section][key] for section, keys in KEYS.items() for key in keys}


def brief(name: str, text: str) -> str:
    """For the table, which has a column for what is accepted.

    Of membership's constants it gives a few words: the example has all of it.
    """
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
        return "as in `[health]`"
    if key in _OPEN_DEFAULTS:
        return _OPEN_DEFAULTS[key]
    value = known[key]
    value = int(value) if isinstance(value, float) and value.is_integer() else value
    return f"`{json.dumps(value)}`"


def header(section: str) -> str:
    """As a TOML file has it."""
    return f"[[{section}]]" if section in {"source", "policy.rule"} else f"[{section}]"


def reference() -> str:
    """The page for people, without the membership's tuning keys."""
    return "\n".join([_HEAD, *(_MEMBERSHIP_POINTER if section == "membership" else section_text(section) for section in KEYS)])


def section_text(section: str) -> str:
    """A table of the file: its heading, its purpose, and a row for each key."""
    known, meanings, keys = defaults(), texts(), KEYS[section]
    parts = [f"## `{header(section)}`\n", f"{intro(section)} {applies(section, keys)}\n"]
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
    return "\n".join(parts) + "\n"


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
    yield MEMBERSHIP, f"{_MEMBERSHIP_HEAD}\n{section_text('membership')}"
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
