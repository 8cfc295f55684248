"""``[health]`` of the configuration: how the backends of a node are checked. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.plain.readers import parsed, setting, whole


def _check(text: str) -> str:
    if text:
        from pyminuteman.health.backends import parse_check  # noqa: PLC0415 - needs trio and ssl

        parse_check(text)
    return text


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceHealthConfig(CheckPolicy):
    """``[source.health]``: how the backends of one source are checked."""

    check: str = setting("tcp", parsed(_check, "tcp, http:/PATH, exec:/PROGRAM, or empty"))
    """``tcp`` (accepts a connection), ``http:/PATH`` (answers 2xx), ``exec:/PROGRAM`` (exits with 0; its arguments are address and
    port), or empty: no check."""
    trusts_first_failure: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthConfig(SourceHealthConfig):
    """``[health]``: how this node's own backends are checked, where their source does not set it; of TCP VIPs only."""

    concurrency: int = setting(64, whole(1, 10_000))
    """Checks at a time, 1 to 10,000, for the whole node; sources cannot change it."""
