"""A host equals a twin that was freshly started with the same files. After the uninstall, it is as it was at first.

Each difference that is allowed has its reason here. The lines are those of hosts/state.py.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from tests.soak.checkers import Finding

_LINES_SHOWN: Final = 30
_SOURCE: Final = re.compile(r"ip local (?P<vip>\S+) .*proto 77 .*src (?P<source>\S+)")


def unlike_twin(host: set[str], twin: set[str], settings: Mapping[str, Any]) -> list[str]:
    """The differences that are not allowed."""
    host = _without_kept_sources(_without_replaced_sources(host, settings), twin)
    # Our IPv6 route has taken the place of the kernel's, which cannot be put back. Without a source, it does the same.
    for line in host - twin:
        if (plain := line.replace("proto 77 metric 1024", "proto kernel metric 0")) in twin - host:
            host = host - {line} | {plain}
    for pattern in _allowed(settings):
        host = {line for line in host if not re.match(pattern, line)}
        twin = {line for line in twin if not re.match(pattern, line)}
    return _differences(host, twin)


def nothing_installed(node: int, before: set[str], after: set[str]) -> list[Finding]:
    if before == after:
        return []
    return [Finding("uninstall", node, listing(_differences(after, before)))]


def listing(lines: list[str]) -> str:
    text = "".join(f"\n      {line:.240}" for line in lines[:_LINES_SHOWN])
    if len(lines) > _LINES_SHOWN:
        text += f"\n      and {len(lines) - _LINES_SHOWN} more"
    return text


def _differences(seen: set[str], wanted: set[str]) -> list[str]:
    return [f"{'has' if line in seen else 'lacks'} {line}" for line in sorted(seen ^ wanted)]


def _allowed(settings: Mapping[str, Any]) -> Iterator[str]:
    floating = settings.get("host.floating", ())
    for address in map(re.escape, floating):  # any host may be the holder
        yield rf"ip eth0 inet6? {address}/"
        yield rf"ip (local )?{address} dev eth0 "
    if floating:  # the numbers of the other nodes depend on the order in which a host has met them
        yield r"nft \S+ +minuteman_clients"
        yield r"ip .*(fwmark 0x[89ab]\w{7}/|table 77\d\d )"
    if settings.get("host.setup") is False:  # the host is left to its operator as it is
        yield "(ip|nft|ip6?tables|sysctl) "
    if settings.get("host.sysctls") is False:  # and so are these
        yield r"sysctl \S+/arp_"


def _without_kept_sources(host: set[str], twin: set[str]) -> set[str]:
    """An address keeps the source that it got while it was sticky, because open connections use it."""
    for route in filter(None, map(_SOURCE.match, sorted(host - twin))):
        if _plain(route) in twin:
            host = _without(host, route["source"]) | {_plain(route)}
    return host


def _without_replaced_sources(host: set[str], settings: Mapping[str, Any]) -> set[str]:
    """A replaced source has a route from itself to itself. It stays for its connections, until the host's last VIP goes."""
    announce = settings.get("host.announce", "address")
    routes = list(filter(None, map(_SOURCE.match, host)))
    in_use = {route["source"] for route in routes if route["vip"] != route["source"]}
    for route in routes:
        source = route["source"]
        forms_with_sources = ("address",) if ":" in source else ("address", "route")
        if route["vip"] != source or announce not in forms_with_sources:
            continue
        host = host - {route.string}
        if source not in in_use:
            host = _without(host, source)
        elif ":" in source:
            host |= {_plain(route)}
    return host


def _plain(route: re.Match[str]) -> str:
    """The route of an address that has never had a source."""
    if ":" in route["vip"]:  # ours has taken the place of the kernel's
        return route.string.replace(f"proto 77 src {route['source']} metric 1024", "proto kernel metric 0")
    return route.string.replace(f" src {route['source']}", "")


def _without(lines: set[str], address: str) -> set[str]:
    return {line for line in lines if address not in re.split("[ '/]", line)}
