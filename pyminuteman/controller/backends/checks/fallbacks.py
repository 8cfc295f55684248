"""The checks that this node makes only because the results of the backends' own hosts do not arrive. Pure.

A check's port may be open only to the backend's host. So such a check counts only once it has had an answer, or an outage of
the store alone would take backends out.
"""

from pyminuteman.controller.backends.checks.running import CheckKey, Results
from pyminuteman.health.checks import CommandCheck
from pyminuteman.health.kinds.wrapped import unwrapped
from pyminuteman.health.monitor import Health, Target
from pyminuteman.health.results import Result


class FallbackChecks:
    """Those of one table.

    Attributes:
        are_wanted: Set by the caller.
        unanswered: Those of the ``checks`` that do not count yet.
    """

    def __init__(self) -> None:
        self.are_wanted = False
        self.checks: dict[CheckKey, Target] = {}
        self.unanswered: set[CheckKey] = set()

    def plan(self, checks: dict[CheckKey, Target]) -> None:
        answered = self.checks.keys() - self.unanswered
        self.checks, self.unanswered = checks, checks.keys() - answered

    def counting(self, results: Results) -> Results:
        """The results of all checks, without those that do not count yet."""
        if not self.unanswered:
            return results
        for key in self.unanswered & results.keys():
            if _has_answer(self.checks[key], results[key]):
                self.unanswered.remove(key)
        return {key: health for key, health in results.items() if key not in self.unanswered}


def _has_answer(target: Target, health: Health) -> bool:
    if health.has_passed:
        return True
    if health.obstacle is not None:  # such as a web server's own firewall, which says nothing about its health
        return False
    if isinstance(unwrapped(target.check), CommandCheck):  # its failure does not tell whether it has reached the backend
        return False
    return health.failure is Result.FAILED
