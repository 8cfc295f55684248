"""Tells whose a check is, for sharing places and descriptors fairly."""

from pyminuteman.health.checks import Check, CommandCheck
from pyminuteman.health.kinds.wrapped import unwrapped
from pyminuteman.health.running.connections import plain_connection
from pyminuteman.health.running.turns import Need, Owner


def owner_of(check: Check, timeout_seconds: float) -> Owner:
    """The owner of a check whose last run did not time out."""
    check = unwrapped(check)
    if isinstance(check, CommandCheck):
        # The arguments are left out, so that ``concurrency`` bounds the processes of a program that checks many backends.
        # With the timeout in the name, none waits behind commands that may hang for longer than it may itself.
        return Owner((check.command[0], timeout_seconds), Need.PLACE, is_program=True)
    need = Need.PLACE if plain_connection(check) is None else Need.DESCRIPTOR
    address = getattr(check, "address", None)
    if address is None:
        return Owner(id(check), need)
    # Not the VIP, since one container can define many. Not the address alone, since published ports share their host's.
    return Owner(f"{address} {getattr(check, 'port', '')}", need)
