"""A mass failure does not flood the log."""

from logging import DEBUG, WARNING
from math import inf

from pyminuteman.controller.events.flood import LINES_MAX, WINDOW_SECONDS, FloodLimit
from tests.support.controller.probing_host import WEB


def test_lines_beyond_the_limit_become_debug_output_and_are_counted_when_the_window_ends() -> None:
    limit = FloodLimit()
    levels = [limit.level_for("backend_out", WARNING, WEB, 0.0) for _ in range(LINES_MAX + 2)]
    assert levels == [WARNING] * LINES_MAX + [DEBUG] * 2
    assert (limit.due, limit.take_summaries(WINDOW_SECONDS - 0.1)) == (WINDOW_SECONDS, [])
    text = f"2 more backends have gone out, behind 1 VIP ({WEB}). 'minuteman backends --out' lists them"
    assert limit.take_summaries(WINDOW_SECONDS) == [("backend_out", WARNING, text)]
    assert limit.due == inf
    assert limit.level_for("backend_out", WARNING, WEB, WINDOW_SECONDS) == WARNING
