"""The membership for programs without an event loop."""

from pyminuteman._util.portal.proxies import Proxy, blocking, same, streaming
from pyminuteman._util.portal.proxies import Stream as Stream
from pyminuteman.addresses import Contact, NodeId
from pyminuteman.membership.driver.priority import Priority
from pyminuteman.membership.driver.trio_driver import Membership
from pyminuteman.membership.messages import Peer
from pyminuteman.membership.records import Record


class BlockingMembership(Proxy, of=Membership):
    """What ``with open_membership(...)`` gives: a :class:`Membership` whose methods block. Any thread may call them.

    Read ``notifications()`` and ``subscribe()`` with ``for``.
    """

    me: Record
    reachable: frozenset[NodeId]
    active_view: tuple[Peer, ...]
    passive_view: tuple[Peer, ...]
    contacts: tuple[Contact, ...]
    priority: Priority
    leave_at_end: bool
    members = same(Membership.members)
    route_to = same(Membership.route_to)
    unreachable_by_tcp = same(Membership.unreachable_by_tcp)
    metrics = same(Membership.metrics)
    update = same(Membership.update)
    change_keys = same(Membership.change_keys)
    notifications = streaming(Membership.notifications)
    subscribe = streaming(Membership.subscribe)
    join = blocking(Membership.join)
    wait_joined = blocking(Membership.wait_joined)
    multicast = blocking(Membership.multicast)
    unicast = blocking(Membership.unicast)
    leave = blocking(Membership.leave)
