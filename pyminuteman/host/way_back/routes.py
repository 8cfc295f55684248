"""The routing rules and tables that lead marked replies to other nodes, by rtnetlink(7). Calls block, and may raise OSError.

1. Our rules stand just before all others, as a rule without a priority would. So they move when wg-quick adds its own.
2. Packets without our mark skip them. So do those that have arrived from the LAN, unless they are in transit: the check of a
   container's source looks its route up as if the reply had come from there (__fib_validate_source in net/ipv4/fib_frontend.c).
3. A table discards while its route is missing, as after a link was down. A reply that bypassed the holder would get a reset.
4. They have the kernel's protocol number, because systemd-networkd deletes all other rules and routes that it does not know.

The numbers and layouts are those of include/uapi/linux/{rtnetlink,fib_rules}.h.
"""

import os
import socket
from collections.abc import Iterator
from errno import EAFNOSUPPORT, EEXIST, ENETDOWN, ENETUNREACH, ENOENT, EOPNOTSUPP, ESRCH
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman._system.local_addresses import REMOTE_ADDRESSES
from pyminuteman.addresses import parse_address
from pyminuteman.host.interfaces import messages
from pyminuteman.host.interfaces.messages import LOCAL_TABLE, WAY_BACK_TABLES
from pyminuteman.host.kernel_calls import netlink
from pyminuteman.host.kernel_calls.netlink import CREATE, EXCLUSIVE, REPLACE, Request, attribute
from pyminuteman.host.way_back.plan import IN_TRANSIT, MASK, NARROW, OURS, Plan, mark_of

_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_HEADER: Final = Struct("=BxxxBBBBI")
"""That of a route without a destination: family, table, protocol, scope, type, flags. A rule has its action as the type."""
_NUMBER: Final = Struct("=I")
_NEW_ROUTE, _DELETE_ROUTE, _NEW_RULE, _DELETE_RULE, _GET_RULE = 24, 25, 32, 33, 34
_FRA_IIFNAME, _FRA_GOTO, _FRA_PRIORITY, _FRA_FWMARK, _FRA_TABLE, _FRA_FWMASK, _FRA_PROTOCOL = 3, 4, 6, 10, 15, 16, 21
_RTA_OIF, _RTA_GATEWAY, _RTA_PRIORITY, _RTA_METRICS, _RTA_TABLE, _RTA_MARK, _RTAX_MTU = 4, 5, 6, 8, 15, 16, 2
_LOOK_UP, _GO_TO, _DO_NOTHING, _INVERT = 1, 2, 3, 2
_UNICAST, _BLACKHOLE, _BY_KERNEL = 1, 6, 2
_IPV6_MTU_MIN: Final = 1280
_FIRST_PRIORITY: Final = 16
"""We never go before a rule with a lower one. Later rules would all get the priority 0, in the wrong order."""
_MAIN_PRIORITY: Final = 32766
_ALREADY_SO: Final = frozenset({EEXIST, ENOENT, ESRCH, ENETDOWN, ENETUNREACH})
"""Or the link is down, which the status of the floating address says."""


class Rule(NamedTuple):
    """A routing rule, as far as ours use one."""

    priority: int
    action: int
    mark: int = 0
    mask: int = 0
    table: int = 0
    target: int = 0
    device: bytes = b""
    flags: int = 0
    is_ours: bool = True


def write_routes(plan: Plan, *, is_new: bool = True, netns: str | None = None) -> None:
    """Make the kernel have those of a plan, and no others. Unless it ``is_new``, routes that exist are not written again."""
    with netlink.open_socket(netns=netns) as kernel:
        requests: list[Request] = []
        for version, family in _FAMILIES.items():
            found = _read_rules(kernel, family)
            ours, wanted = [rule for rule in found if rule.is_ours], list(_rules(plan, version, _priority(found)))
            requests += _routes(plan, version, REPLACE if is_new else EXCLUSIVE)
            requests += [_rule_request(family, rule, _NEW_RULE, CREATE) for rule in wanted if rule not in ours]
            requests += [_rule_request(family, rule, _DELETE_RULE) for rule in ours if rule not in wanted]
            for table in {rule.table for rule in ours} - {rule.table for rule in wanted} - {0}:
                requests += [Request(_DELETE_ROUTE, 0, _route_body(family, table, kind)) for kind in (_UNICAST, _BLACKHOLE)]
        errors = set(netlink.carry_out(kernel, requests).values()) - _ALREADY_SO
    if errors:
        raise OSError(min(errors), os.strerror(min(errors)))


def has_transparent_proxy() -> bool:
    """Whether some mark makes this host take packets for any address (Documentation/networking/tproxy.rst)."""
    with netlink.open_socket() as kernel:
        for family in _FAMILIES.values():
            for mark in {rule.mark for rule in _read_rules(kernel, family) if rule.mark and not rule.is_ours}:
                if _is_local(kernel, REMOTE_ADDRESSES[family], mark):
                    return True
    return False


def _is_local(kernel: socket.socket, address: str, mark: int) -> bool:
    question = messages.lookup_query(address) + _number(_RTA_MARK, mark)
    try:
        return messages.is_local(netlink.ask_for_one(kernel, netlink.message(messages.GET_ROUTE, 0, question)))
    except OSError:  # there is no route
        return False


def _read_rules(kernel: socket.socket, family: int) -> list[Rule]:
    try:
        payloads = netlink.whole_dump(kernel, _GET_RULE, _HEADER.pack(family, 0, 0, 0, 0, 0))
    except OSError as error:
        if error.errno in {EAFNOSUPPORT, EOPNOTSUPP}:  # the kernel has no rules for this family
            return []
        raise
    return [_decode_rule(payload) for payload in payloads if payload[0] == family]


def _decode_rule(payload: bytes) -> Rule:
    *_, action, flags = _HEADER.unpack_from(payload)
    values = netlink.attributes(payload, _HEADER.size)
    priority, mark, mask, table, target = (
        _NUMBER.unpack(values.get(kind, bytes(4)))[0]
        for kind in (_FRA_PRIORITY, _FRA_FWMARK, _FRA_FWMASK, _FRA_TABLE, _FRA_GOTO)
    )
    is_ours = values.get(_FRA_PROTOCOL) == bytes([_BY_KERNEL]) and bool(mark & OURS) and not mask & ~MASK
    return Rule(priority, action, mark, mask, table, target, values.get(_FRA_IIFNAME, b""), flags & _INVERT, is_ours)


def _priority(found: list[Rule]) -> int:
    """The first of our three."""
    others = [rule for rule in found if not rule.is_ours and rule.table != LOCAL_TABLE]
    return min([_MAIN_PRIORITY, *(rule.priority for rule in others if rule.priority >= _FIRST_PRIORITY)]) - 3


def _tables(number: int, version: int) -> Iterator[tuple[int, int]]:
    """Each mark of a node, with its table."""
    for mark in [mark_of(number), mark_of(number) | NARROW] if _FAMILIES[version] == socket.AF_INET6 else [mark_of(number)]:
        yield mark, WAY_BACK_TABLES[(mark & ~OURS) >> 24]


def _rules(plan: Plan, version: int, first: int) -> Iterator[Rule]:
    attachments = [attachment for attachment in plan.attachments if attachment.version == version and plan.numbered(attachment)]
    if not attachments:
        return
    end = first + 2
    yield Rule(end, _DO_NOTHING, OURS, OURS)
    yield Rule(first, _GO_TO, OURS, OURS, target=end, flags=_INVERT)
    for attachment in attachments:
        yield Rule(first, _GO_TO, OURS, OURS | IN_TRANSIT, target=end, device=os.fsencode(attachment.device) + b"\0")
        for neighbour in plan.numbered(attachment):
            for mark, table in _tables(neighbour.number, version):
                yield Rule(first + 1, _LOOK_UP, mark, MASK & ~IN_TRANSIT, table)


def _routes(plan: Plan, version: int, flag: int) -> Iterator[Request]:
    family = _FAMILIES[version]
    for attachment in plan.attachments:
        for neighbour in plan.numbered(attachment) if attachment.version == version else ():
            way = _number(_RTA_OIF, attachment.device_index) + attribute(
                _RTA_GATEWAY, parse_address(neighbour.offer.gateway)[1]
            )
            for mark, table in _tables(neighbour.number, version):
                mtu = attribute(_RTA_METRICS, _number(_RTAX_MTU, _IPV6_MTU_MIN)) if mark & NARROW else b""
                yield Request(_NEW_ROUTE, CREATE | flag, _route_body(family, table, _UNICAST) + way + mtu)
                yield Request(_NEW_ROUTE, CREATE | EXCLUSIVE, _route_body(family, table, _BLACKHOLE))


def _route_body(family: int, table: int, kind: int) -> bytes:
    metric = 1 if kind == _UNICAST else 2
    return _HEADER.pack(family, 0, _BY_KERNEL, 0, kind, 0) + _number(_RTA_TABLE, table) + _number(_RTA_PRIORITY, metric)


def _rule_request(family: int, rule: Rule, kind: int, flags: int = 0) -> Request:
    body = _HEADER.pack(family, 0, 0, 0, rule.action, rule.flags) + attribute(_FRA_PROTOCOL, bytes([_BY_KERNEL]))
    numbers = {
        _FRA_PRIORITY: rule.priority,
        _FRA_FWMARK: rule.mark,
        _FRA_FWMASK: rule.mask,
        _FRA_TABLE: rule.table,
        _FRA_GOTO: rule.target,
    }
    body += b"".join(_number(name, value) for name, value in numbers.items() if value)
    return Request(kind, flags, body + attribute(_FRA_IIFNAME, rule.device) if rule.device else body)


def _number(kind: int, value: int) -> bytes:
    return attribute(kind, _NUMBER.pack(value))
