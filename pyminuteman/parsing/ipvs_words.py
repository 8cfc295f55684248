"""IPVS settings that all document formats share: protocols, forwarding methods, flags, persistence. Pure."""

from collections.abc import Mapping
from typing import Any, Final

from pyminuteman.ipvs.destination import ForwardingMethod
from pyminuteman.ipvs.service import Persistence, Protocol, ServiceFlags, flags_of
from pyminuteman.parsing import typed
from pyminuteman.parsing.fields import Invalid, Place, as_table, get, number, short

PROTOCOLS: Final[Mapping[str, Protocol]] = {kind.name.lower(): kind for kind in Protocol}
FORWARDS: Final[Mapping[str, ForwardingMethod]] = {method.name.lower(): method for method in ForwardingMethod}
FORWARD_WORDS: Final = {
    **dict.fromkeys(("nat", "masq", "masquerading"), "masquerade"),
    **dict.fromkeys(("dr", "direct", "gateway", "gatewaying"), "route"),
    **dict.fromkeys(("tun", "ipip"), "tunnel"),
}
"""Aliases from keepalived, ipvsadm and common usage."""
PERSISTENCE_KEYS: Final = frozenset({"timeout", "netmask"})
_TIMEOUTS: Final = (1, 31 * 86400)  # seconds; ipvsadm's MAX_TIMEOUT
_NETMASK_MAX: Final = 15  # of 255.255.255.255


def read_scheduler(row: Mapping[str, Any], place: Place) -> str:
    """Read a row's ``scheduler``; raise Invalid if it looks misspelled."""
    name = typed.word(get(row, "scheduler", place, str, "wlc"))
    if refusal := typed.scheduler_refusal(name):
        raise Invalid((*place, "scheduler"), refusal)
    return name


def check_port(forward: ForwardingMethod | int, port: int, of_service: int, place: Place) -> None:
    """Raise Invalid if a routed or tunnelled port differs from the service's: those methods do not rewrite packets."""
    if port != of_service and forward in {ForwardingMethod.ROUTE, ForwardingMethod.TUNNEL}:
        word = ForwardingMethod(forward).name.lower()
        raise Invalid((*place, "port"), f"forward = {word!r} cannot change the port: use the service's port, {of_service}")


def read_flags(row: Mapping[str, Any], place: Place, scheduler: str) -> ServiceFlags:
    """Read a row's ``flags``; raise Invalid for a flag that the scheduler lacks."""
    flags = ServiceFlags.NONE
    known = flags_of(scheduler)
    for at, flag in enumerate(get(row, "flags", place, list, [])):
        name = typed.word(flag) if isinstance(flag, str) else flag
        if not isinstance(name, str) or name not in known:
            raise Invalid(
                (*place, "flags", at),
                f"flag {short(name)} is not one of the flags of scheduler {scheduler}: {', '.join(known)}",
            )
        flags |= known[name]
    return flags


def read_persistence(row: Mapping[str, Any], place: Place) -> Persistence | None:
    """Read a row's ``persistence``, if any; raise Invalid if malformed. The service validates the netmask."""
    if row.get("persistence") is None:
        return None
    inner: Place = (*place, "persistence")
    alone = typed.seconds(row["persistence"])  # shorthand: just the timeout
    rest = as_table(row["persistence"] if alone is None else {"timeout": alone}, inner, PERSISTENCE_KEYS)
    netmask = rest.get("netmask")
    if isinstance(netmask, int) and not isinstance(netmask, bool):
        netmask = short(netmask)  # a prefix length needs no quotes; str() would raise for a huge number
    netmask = get({"netmask": netmask}, "netmask", inner, str, "")
    if len(netmask) > _NETMASK_MAX:
        raise Invalid((*inner, "netmask"), f"netmask {short(netmask)} is neither a mask nor a prefix length")
    timeout = typed.seconds(rest.get("timeout"))
    return Persistence(number(rest if timeout is None else {"timeout": timeout}, "timeout", inner, _TIMEOUTS, 360), netmask)
