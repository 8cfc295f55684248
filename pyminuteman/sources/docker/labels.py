"""Labels of containers that ask for VIPs. Pure.

``minuteman.vip=tcp://198.18.0.1:80`` claims a VIP, ``minuteman.port=8080`` selects the container port, and labels such as
``minuteman.drain=30`` are settings, as in Consul tags. ``minuteman.web.vip``, ``minuteman.web.port`` and so on describe another
VIP. ``VIP_0=web:80`` is read like a Mesos port label.

Labels that claim nothing are ignored: an empty one, which switches an image's label off; one of another tool that happens to
begin with ``vip``; and all those of a one-off container of ``docker compose run``, which inherits its service's.

An invalid label does not affect the others. An invalid VIP label falls back to its last valid value in a container of the same
name; without one, no VIP that it may refer to is removed.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from pyminuteman.ipvs.service import Protocol
from pyminuteman.parsing.fields import short
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.document import parse_vip
from pyminuteman.sources.labels import LabelPlace, LabelReader
from pyminuteman.sources.tags import SETTINGS, TAG_PREFIX, VIPS_MAX, check_length, is_claim, vip_document
from pyminuteman.vips.labels import port_key, read_port_labels
from pyminuteman.vips.model import VIPKey, VIPName

FRAMEWORK: Final = "docker"
"""The framework of named VIPs that come from labels."""
_OWN: Final = ("vip", "name", "port", "weight", "backup")
_SHOWN: Final = 80
_ONE_OFF: Final = "com.docker.compose.oneoff"
_USUAL_PORT_KEY: Final = re.compile(r"VIP_.*|(?i:vip[_-]?[0-9]*)")
_WORDS: Final = (*_OWN, *SETTINGS)


@dataclass(frozen=True, slots=True)
class Listen:
    """A VIP's address or name. Protocol and port default (None) to those of the container port."""

    host: str | VIPName
    protocol: Protocol | None = None
    port: int | None = None


@dataclass(frozen=True, slots=True)
class LabelGroup:
    """The labels that share a prefix.

    Attributes:
        prefix: ``minuteman.`` or ``minuteman.web.``.
        port: The container port as written: ``8080`` or ``53/udp``; empty if unset.
        weight: As written; empty if unset.
        settings: The values as written, by name.
        backup: As written; empty if unset.
    """

    prefix: str
    listens: tuple[Listen, ...]
    port: str
    weight: str
    settings: Mapping[str, str]
    backup: str = ""


@dataclass(frozen=True, slots=True)
class ContainerLabels:
    """A container's parsed labels.

    Attributes:
        problems: Pairs of an invalid label's key and the reason.
        is_unclear: An invalid label may refer to any VIP.
        valid: The last valid value of each label.
    """

    groups: tuple[LabelGroup, ...]
    problems: tuple[tuple[str, str], ...]
    is_unclear: bool
    valid: tuple[tuple[LabelPlace, str], ...]


def shown(label: str) -> str:
    """Format a label key for messages; it may be unprintable or very long."""
    return label if label.isprintable() and len(label) <= _SHOWN else short(label)


def _is_port_label(key: str, value: str) -> bool:
    """Whether it is a Mesos-style port label, by its key or by a valid value. Keys with a dot belong to other tools."""
    if not port_key(key) or "." in key or not value.strip():
        return False
    return bool(_USUAL_PORT_KEY.fullmatch(key) or read_port_labels([(key, value)]).vips)


def has_claims(labels: Iterable[tuple[str, str]]) -> bool:
    """Whether the labels claim a VIP, validly or not."""
    pairs = dict(labels)
    if pairs.get(_ONE_OFF, "").lower() == "true":
        return False
    return any(key.strip().lower().startswith(TAG_PREFIX) or _is_port_label(key, value) for key, value in pairs.items())


def read_labels(name: str, labels: Iterable[tuple[str, str]], last: Mapping[LabelPlace, str]) -> ContainerLabels:
    """Parse the labels of container ``name``; ``last`` holds the last valid values."""
    reader = _Reader(name, last)
    ordered = sorted(labels)
    groups: dict[str, dict[str, str]] = {}
    for key, value in ordered:
        place = key.strip().lower()
        if not place.startswith(TAG_PREFIX):
            continue
        group, _, word = place.rpartition(".")
        if word in _WORDS:
            groups.setdefault(f"{group}.", {})[word] = value.strip()
        elif value.strip():
            reader.unknown(key, word, value)
    of_ports = [(key, value) for key, value in ordered if _is_port_label(key, value)]
    if len(groups) + len(of_ports) > VIPS_MAX:
        too_many = "labels", f"they describe more than {VIPS_MAX} VIPs, so all are ignored"
        return ContainerLabels((), (too_many,), is_unclear=True, valid=())
    port_reader = LabelReader((FRAMEWORK, name), last, legacy=False)
    read = port_reader.of_port("", of_ports)
    reader.valid += port_reader.valid
    for problem in read.problems:
        reader.problems.append((problem.key, problem.reason))
        reader.is_unclear |= None in problem.lost
    by_port = [Listen(vip.key(Protocol.TCP, FRAMEWORK).host, None, vip.port) for vip in read.vips]
    if by_port:
        groups.setdefault(TAG_PREFIX, {})
    return ContainerLabels(
        tuple(
            reader.group(prefix, values, by_port if prefix == TAG_PREFIX else []) for prefix, values in sorted(groups.items())
        ),
        tuple(reader.problems[:VIPS_MAX]),
        reader.is_unclear,
        tuple(reader.valid),
    )


class _Reader:
    """Reads the labels with our prefix."""

    def __init__(self, name: str, last: Mapping[LabelPlace, str]) -> None:
        self._name = name
        self._last = last
        self.problems: list[tuple[str, str]] = []
        self.is_unclear = False
        self.valid: list[tuple[LabelPlace, str]] = []

    def unknown(self, key: str, word: str, value: str) -> None:
        self.problems.append(
            (key, f"there is no such label; valid labels are {', '.join(TAG_PREFIX + known for known in _WORDS)}")
        )
        self.is_unclear |= is_claim(f"{word}={value}")

    def group(self, prefix: str, values: Mapping[str, str], listens: list[Listen]) -> LabelGroup:
        vip = self._key(f"{prefix}vip", values["vip"]) if values.get("vip") else None
        labelled = [] if vip is None else [Listen(vip.host, vip.protocol, vip.port)]
        if values.get("name"):
            named = self._key(f"{prefix}name", values["name"])
            if named is not None:
                labelled.append(Listen(named.host, *((vip.protocol, vip.port) if vip else ())))
        if not (labelled or listens or "vip" in values or "name" in values) and any(values.values()):
            self.problems.append(
                (f"{prefix}{min(values)}", f"it belongs to no VIP: add {shown(prefix + 'vip')}=tcp://ADDRESS:PORT")
            )
        settings = {name: value for name, value in values.items() if name in SETTINGS}
        if vip is not None and (rest := self._rest_of_range(f"{prefix}vip")):
            settings["more_ports"] = ",".join(filter(None, (*rest, settings.get("more_ports"))))
        return LabelGroup(
            prefix, (*labelled, *listens), values.get("port", ""), values.get("weight", ""), settings, values.get("backup", "")
        )

    def _rest_of_range(self, label: str) -> list[str]:
        """The ports after the first, if a valid label has a range."""
        value = dict(self.valid)[FRAMEWORK, self._name, "", label]
        return list(map(str, parse_vip(vip_document(value, FRAMEWORK), "").settings.more_ports)) if "-" in value else []

    def _key(self, label: str, value: str) -> VIPKey | None:
        place = (FRAMEWORK, self._name, "", label)
        try:
            key = _parse(label, value)
        except SourceError as error:
            before = self._last.get(place)
            if before is None:
                self.problems.append((label, f"{error}; until it is fixed, no VIP that it may refer to is removed"))
                self.is_unclear = True
                return None
            self.problems.append((label, f"{error}; until it is fixed, it means {short(before)} as before"))
            value, key = before, _parse(label, before)
        self.valid.append((place, value))
        return key


def _parse(label: str, value: str) -> VIPKey:
    check_length(value)
    if not label.endswith(".name"):
        return parse_vip(vip_document(value, FRAMEWORK), "").key
    return parse_vip({"name": value, "framework": FRAMEWORK, "port": 1}, "").key  # placeholder port
