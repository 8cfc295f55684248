"""What something was measured on, and when."""

import os
import platform
import re
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pyminuteman import __version__


def machine() -> dict[str, Any]:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "cpu": model[1] if model else platform.machine(),
        "cpus": os.cpu_count(),
        "release": platform.release(),
        "python": platform.python_version(),
        "version": __version__,
        "date": time.strftime("%Y-%m-%d"),
    }


def load(seconds: float = 2.0) -> float:
    """How many processors are busy now; the kernel's averages still have what ended minutes ago."""

    def busy_ticks() -> int:  # user, nice, system, then irq, softirq and steal: see proc(5)
        ticks = [int(word) for word in Path("/proc/stat").read_text().split(maxsplit=9)[1:9]]
        return sum(ticks[:3]) + sum(ticks[5:])

    before = busy_ticks()
    time.sleep(seconds)
    return round((busy_ticks() - before) / os.sysconf("SC_CLK_TCK") / seconds, 2)


def measured_on(found: Mapping[str, Any]) -> str:
    """The begin of the sentence below figures, from what :func:`machine` found when they were measured."""
    return (
        f"Measured {found['date']} on {found['cpu']}, {found['cpus']} processors, Linux {found['release']}, "
        f"Python {found['python']}"
    )


def measured_with(found: Mapping[str, Any], packet_filter: str = "none of its packet filter rules") -> str:
    """Like :func:`measured_on`, for a page that does not name our version and packet filter elsewhere."""
    return f"{measured_on(found)}, pyminuteman {found['version']} with {packet_filter}"
