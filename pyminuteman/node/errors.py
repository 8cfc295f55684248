"""The errors of a node inside a program. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from pyminuteman._util.strings import abbreviate
from pyminuteman.api.schema import Problem
from pyminuteman.controller.node_api import NoSuchThing as NoSuchThing
from pyminuteman.controller.node_api import NotNow as NotNow
from pyminuteman.errors import MinutemanError

_SHOWN_MAX: Final = 10


class AnotherNode(MinutemanError):
    """A daemon, or a node of this or another program, already programs IPVS in this network namespace. Nothing was changed."""


class NotBalanced(MinutemanError):
    """Some VIPs or backends of this node do not work on this host. The others do, and the node keeps trying.

    Attributes:
        problems: What is affected, why, and how to fix it.
    """

    def __init__(self, problems: Iterable[Problem]) -> None:
        self.problems: Final = tuple(problems)
        super().__init__(self.problems)

    def __str__(self) -> str:
        return abbreviate([problem.text for problem in self.problems], _SHOWN_MAX, "\n")


class NotReady(MinutemanError):
    """A backend has not become ready in time. The message says what is in the way. Nothing was changed."""


class NotDrained(MinutemanError):
    """A drain has not finished in time, or there is none to wait for. Nothing was changed."""
