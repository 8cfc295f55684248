"""Foresees what the daemon says to a weight, for ``--dry-run``."""

from collections.abc import Sequence
from typing import Any

from pyminuteman.cli.exit_codes import Stopped
from pyminuteman.vips.weights import Weighed, judge_order


def rehearse_weight(weight: int, rows: Sequence[tuple[dict[str, Any], dict[str, Any]]]) -> list[str]:
    """The warnings about a weight for these (VIP, backend) rows of ``/v1/backends``. Raises Stopped if it is refused."""
    answer = judge_order(weight, [_weighed(vip, row) for vip, row in rows])
    if answer.is_refused:
        raise Stopped(answer.text)
    return [answer.text] if answer.text else []


def _weighed(vip: dict[str, Any], row: dict[str, Any]) -> Weighed:
    override = row["weight_set"]
    scheduler = vip.get("settings", {}).get("scheduler", vip["scheduler"])
    return Weighed(vip["vip"], scheduler, row["weight"], None if override is None else override["weight"])
