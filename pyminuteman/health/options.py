"""``[health]`` of the configuration: how the backends of a node are checked. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.plain.fields import Place
from pyminuteman.plain.readers import Reader, setting, whole
from pyminuteman.vips.check_document import SHORT_FORMS, read_check
from pyminuteman.vips.health_check import HealthCheck


@lru_cache(maxsize=256)
def _of_text(text: str) -> HealthCheck:
    return read_check(text, ("check",))


def _read_check(value: Any, place: Place) -> str | HealthCheck:
    check = read_check(value, place)
    return value.strip() if isinstance(value, str) else check


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceHealthConfig(CheckPolicy):
    """``[source.health]``: how the backends of one source are checked."""

    check: str | HealthCheck = setting(
        "syn", Reader(_read_check, schema={"type": ["string", "object"], "title": f"{SHORT_FORMS}, a table, or empty"})
    )
    """The check of VIPs that have none of their own, as a short text or a table; empty for no check. The default, ``syn``, begins
    a TCP connection and does not complete it, so that the server sees nothing."""
    trusts_first_failure: bool = True

    @property
    def default_check(self) -> HealthCheck:
        """``check``, however it is written."""
        return _of_text(self.check) if isinstance(self.check, str) else self.check


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthConfig(SourceHealthConfig):
    """``[health]``: how this node checks backends, where their VIP and their source do not say."""

    concurrency: int = setting(64, whole(1, 10_000))
    """Checks at a time, 1 to 10,000, for the whole node; sources cannot change it."""
