"""How one check of a backend ended. Pure."""

import re
from enum import StrEnum
from typing import Final

NOT_MADE: Final = "the check could not be made"
"""How the reason begins when the fault is this host's, not the backend's."""
_BEFORE_STATUS: Final = r"\S+: answered (?:[A-Z_]+ \(like )?"
"""An answer of gRPC names the status that it counts as: ``answered NOT_SERVING (like 503)``."""
_ANSWERED: Final = re.compile(_BEFORE_STATUS + r"\d{3}")
_SERVER_ERROR: Final = re.compile(_BEFORE_STATUS + r"5\d\d\)?(?:$|;)")
_WRONG_REQUEST: Final = re.compile(_BEFORE_STATUS + r"(?!429)[34]\d\d\)?(?:$|;|, a redirect)")
"""A 3xx or a 4xx is about the request (RFC 9110, 15.4 and 15.5). But 429 is about the server's load (RFC 6585, 4)."""


class Result(StrEnum):
    """The kinds of results, which differ in how much they prove."""

    PASSED = "passed"
    FAILED = "failed"
    """The backend answered, but wrongly; or a command failed."""
    REFUSED = "refused"
    """The connection ended with a reset or an ICMP error before it was established."""
    SILENT = "silent"
    """Nothing came in time."""


class Obstacle(StrEnum):
    """What kept a check from the backend."""

    UNREACHABLE = "unreachable"
    """The refusal is the network's, as for a missing route or neighbour."""
    TURNED_AWAY = "turned_away"
    """The server did what servers do with a client whose address they do not allow, such as answering 404 or hanging up."""
    HOST_FAULT = "host_fault"
    """This host could not make the check."""
    STALL = "stall"
    """This process did not run in time."""


def is_answer(failure: Result | None, obstacle: Obstacle | None) -> bool:
    """Whether a failure has come from the backend's host."""
    return obstacle in {None, Obstacle.TURNED_AWAY} and failure in {Result.FAILED, Result.REFUSED}


def is_refusal(reason: str) -> bool:
    """Whether the reason of a failure says that the connection was refused."""
    return "refused" in reason.lower()


def has_http_status(reason: str) -> bool:
    """Whether the reason of a failure shows that an HTTP check has reached its server."""
    return _ANSWERED.match(reason) is not None


def blames_the_server(reason: str) -> bool:
    """Whether a server has answered an HTTP check with a 5xx, which says that it cannot serve (RFC 9110, 15.6)."""
    return _SERVER_ERROR.match(reason) is not None


def blames_the_check(reason: str) -> bool:
    """Whether a server has answered that the request of an HTTP check is wrong. Other nodes get only a failure's reason."""
    return _WRONG_REQUEST.match(reason) is not None
