"""Removes the host ports that a stopped daemon has left in the kernel, where they would swallow another server's clients."""

from pathlib import Path

from pyminuteman.controller.kernel.ledger import FILE_NAME, Ledger
from pyminuteman.ipvs import IPVSTable, Scope


def undo_host_ports(state_directory: Path | None, netns: str | None) -> list[str]:
    """Remove those that the daemon's ledger lists as its own, and return a line for each."""
    if state_directory is None:
        return []
    ports = Ledger(state_directory / FILE_NAME).host_ports
    if not ports:
        return []
    with IPVSTable(scope=Scope.services(ports), netns=netns) as table:
        found = [f"host port {service.key}" for service in table if service.key in ports]
        table.flush()
    return found
