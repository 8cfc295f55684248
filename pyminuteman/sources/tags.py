"""Tags of Consul services that ask for VIPs. Pure.

``minuteman.vip=tcp://198.18.0.1:80`` claims a VIP; tags such as ``minuteman.drain=30`` are its settings. Case and surrounding
whitespace in names are ignored. Container labels (:mod:`pyminuteman.sources.docker.labels`) use the same names.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from pyminuteman.addresses import parse_endpoint
from pyminuteman.errors import ConfigurationError
from pyminuteman.plain.text import parse
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.document import parse_vip
from pyminuteman.strings import trim_url
from pyminuteman.vips.health_check import without_secrets
from pyminuteman.vips.model import VIPKey

TAG_PREFIX: Final = "minuteman."
FRAMEWORK: Final = "consul"
"""The framework of named VIPs that come from tags."""
SETTINGS: Final = (
    *("scheduler", "flags", "persistence", "forward", "drain", "second_chance"),
    *("check", "when_all_fail", "cut_connections", "slow_start", "prefer"),
)
_ADDRESS_SIGNS: Final = frozenset("0123456789.:[]")


def own_tags(tags: Iterable[str]) -> frozenset[str]:
    """Select the ``minuteman.`` tags and strip the prefix."""
    return frozenset(
        _plain(tag.strip()[len(TAG_PREFIX) :]) for tag in tags if tag.strip()[: len(TAG_PREFIX)].lower() == TAG_PREFIX
    )


def _plain(tag: str) -> str:
    name, equals, value = tag.partition("=")
    return f"{name.strip().lower()}={value.strip()}" if equals else tag.strip()


def is_claim(tag: str) -> bool:
    """Whether a tag claims a VIP, including typos such as ``vip:tcp://198.18.0.1:80`` and ``vpi=tcp://198.18.0.1:80``."""
    return tag.startswith("vip") or (not tag.startswith("check=") and ("tcp://" in tag or "udp://" in tag))


def is_claimed(tags: Iterable[str]) -> bool:
    """Whether a service with these tags asks for a VIP."""
    return any(map(is_claim, own_tags(tags)))


def claimed_key(tag: str) -> VIPKey:
    """Return the key of the VIP that a tag claims; raise SourceError if the tag is invalid."""
    name, _, value = tag.partition("=")
    if name != "vip":
        raise SourceError("it does not have the form minuteman.vip=tcp://ADDRESS:PORT")
    return parse_vip(vip_document(value), "").key


def vip_document(text: str, framework: str = FRAMEWORK) -> dict[str, object]:
    """Convert ``tcp://198.18.0.1:80`` or ``udp://NAME:53`` to a VIP document without backends."""
    scheme, _, rest = trim_url(text).partition("://")
    host, _, port = rest.rpartition(":")
    if not host or _ADDRESS_SIGNS.issuperset(host) or _is_endpoint(rest):
        return {"listen": text}
    return {"name": host, "framework": framework, "protocol": scheme, "port": port}


def setting(name: str, value: str) -> object:
    """Convert a tag's value to its document form. Numbers and durations can stay strings."""
    if name == "flags":
        return [flag for flag in value.split(",") if flag]
    if name == "check" and value.startswith("{"):
        return _table(value)
    return {"timeout": value} if name == "persistence" else value  # so that errors mention the timeout


def shown_value(name: str, value: str) -> str:
    """A setting's value for a message. A check's table or query may hold a secret."""
    return without_secrets(value) if name == "check" else value


def _table(text: str) -> object:
    """A table in the syntax of TOML or of JSON. Any other text is returned for the caller to reject."""
    for kind, document in (("toml", f"table = {text}"), ("json", f'{{"table": {text}}}')):
        with suppress(ConfigurationError):
            return parse(kind, document, "")["table"]
    return text


def wrong_settings(document: Mapping[str, object], settings: Mapping[str, str]) -> dict[str, str]:
    """Return the error for each setting that is invalid, alone or combined with earlier ones."""
    wrong: dict[str, str] = {}
    right = dict(document)
    for name in SETTINGS:
        if name in settings:
            try:
                parse_vip({**right, name: setting(name, settings[name])}, "")
            except SourceError as error:
                wrong[name] = str(error)
            else:
                right[name] = setting(name, settings[name])
    return wrong


def _is_endpoint(text: str) -> bool:
    try:
        parse_endpoint(text)
    except ValueError:
        return False
    return True
