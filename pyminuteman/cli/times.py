"""Durations and ages, as tables show them. Pure."""

from datetime import datetime
from typing import Final

_UNITS: Final = (("d", 86400), ("h", 3600), ("m", 60))


def duration(seconds: float) -> str:
    """Format in the largest unit that fits at least twice: ``47h``, ``5d``."""
    return next((f"{seconds // size:.0f}{unit}" for unit, size in _UNITS if seconds >= 2 * size), f"{max(0.0, seconds):.0f}s")


def age(at: str | None, now: datetime) -> str:
    """The time since an RFC 3339 timestamp; ``-`` for None."""
    return "-" if at is None else duration((now - datetime.fromisoformat(at)).total_seconds())


def clock_time(at: str, now: datetime) -> str:
    """An RFC 3339 timestamp in local time, as the journal has it. The date is added unless it is today's."""
    moment = datetime.fromisoformat(at).astimezone()
    return moment.strftime("%H:%M:%S" if moment.date() == now.astimezone().date() else "%Y-%m-%d %H:%M:%S")
