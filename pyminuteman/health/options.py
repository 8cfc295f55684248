"""``[health]`` of the configuration: how the backends of a node are checked. Pure."""

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.parsing.fields import Place
from pyminuteman.parsing.readers import Reader, setting, whole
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
    """The health check for VIPs that define none, as a short string or a table. An empty string turns checks off. The default,
    ``syn``, starts a TCP handshake and does not complete it, so the server program sees no connection."""
    trusts_first_failure: bool = True

    @property
    def default_check(self) -> HealthCheck:
        """``check``, however it is written."""
        return _of_text(self.check) if isinstance(self.check, str) else self.check


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthConfig(SourceHealthConfig):
    """``[health]``: how this node checks backends, where their VIP and their source do not say."""

    concurrency: int = setting(64, whole(1, 10_000))
    """How many ``http`` and ``tcp`` checks the node starts at the same time, and how many of the other kinds, 1 to 10,000. A
    check stops counting after 50 ms at most. Checks that only connect, and those whose last run timed out, do not count. It
    also limits how many copies of a program ``exec`` checks run at once. A source cannot override this."""
