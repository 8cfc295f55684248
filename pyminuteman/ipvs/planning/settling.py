"""Resolves races with other writers of the table."""

from errno import ECANCELED, EEXIST, ENODATA, ENOENT, ESRCH
from typing import Final

from pyminuteman.ipvs import records
from pyminuteman.ipvs.backend import TableBackend
from pyminuteman.ipvs.plan import AddDestination, AddService, EditDestination, EditService, Plan
from pyminuteman.ipvs.records import Command

_RACES: Final = {EEXIST, ESRCH, ENODATA, ECANCELED}
"""Errors that rereading and replanning can fix. ENOENT is one too for a destination; for a service it means an unknown
scheduler, which a retry cannot fix."""


def settle(backend: TableBackend, plan: Plan, errors: dict[int, tuple[int, str]]) -> frozenset[int]:
    """Remove harmless races from ``errors`` and return their indices.

    A row that already exists is edited instead; one that is already gone counts as removed.
    """
    settled: set[int] = set()
    edits: dict[int, EditService | EditDestination] = {}
    for at, (errno, _) in errors.items():
        command = plan.operations[at * records.OPERATION_SIZE]
        gone = (command == Command.REMOVE_SERVICE and errno == ESRCH) or (
            command == Command.REMOVE_DESTINATION and errno in {ESRCH, ENOENT}
        )
        if gone:
            settled.add(at)
        elif errno == EEXIST and command in {Command.ADD_SERVICE, Command.ADD_DESTINATION}:
            operation = plan[at]
            if isinstance(operation, AddDestination):
                edits[at] = EditDestination(operation.service, operation.destination)
            elif isinstance(operation, AddService):
                edits[at] = EditService(operation.service)
    if edits:
        indices = list(edits)
        failed = backend.execute(Plan.of(edits.values()))
        settled.update(at for index, at in enumerate(indices) if index not in failed)
    for at in settled:
        del errors[at]
    return frozenset(settled)


def is_race(plan: Plan, at: int, errno: int) -> bool:
    """Whether reading and planning again may cure the error of that operation."""
    of_destination = plan.operations[at * records.OPERATION_SIZE] in {Command.EDIT_DESTINATION, Command.REMOVE_DESTINATION}
    return errno in _RACES or (errno == ENOENT and of_destination)
