"""Finds out how a host masquerades, for :mod:`pyminuteman.vips.table.one_packet`."""

from collections.abc import Iterable
from functools import cache, partial

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.firewall import engines_with_rules
from pyminuteman.host.filter.step import FirewallStep
from pyminuteman.host.interfaces import messages
from pyminuteman.host.kernel_calls import netlink
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.steps import HostStep
from pyminuteman.vips.table.one_packet import Masquerading


def masquerading_of(steps: Iterable[HostStep]) -> Masquerading:
    """The masquerading that these steps set up in this process's namespace."""
    for step in steps:
        if isinstance(step, FirewallStep):
            return Masquerading(step.masquerading_tool, partial(_device_towards, None))
    return Masquerading()


def found_masquerading(netns: str | None) -> Masquerading:
    """The masquerading that ``minuteman doctor --fix`` has left. The first question blocks while the rules are listed."""
    return Masquerading(cache(partial(_found_tool, netns)), partial(_device_towards, netns))


def _found_tool(netns: str | None) -> str | None:
    try:
        return next(engines_with_rules(netns), None)
    except HostSetupError:  # the namespace cannot be entered, which the caller reports when it opens the table
        return None


def _device_towards(netns: str | None, address: str) -> int | None:
    ask = partial(netlink.request, messages.GET_ROUTE, netlink.ACKNOWLEDGE, messages.lookup_query(address))
    try:
        (answer,) = in_namespace(netns, ask)
    except OSError, HostSetupError:
        return None
    return messages.device_of(answer)
