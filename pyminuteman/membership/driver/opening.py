"""Setup and teardown of a :class:`Membership`."""

from __future__ import annotations

import os
import random
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from pyminuteman._system.fips import require_blake2
from pyminuteman._util.arguments import check_kind
from pyminuteman._util.nurseries import open_background
from pyminuteman._util.portal.opening import for_any_caller
from pyminuteman.addresses import Address, Contact, Endpoint, NodeId
from pyminuteman.errors import ConfigurationError
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.driver.blocking import BlockingMembership
from pyminuteman.membership.driver.contacts import Contacts, parse_contacts
from pyminuteman.membership.driver.state_directory import Identity, SavedMember, StateDirectory
from pyminuteman.membership.driver.transport import DEFAULT_PORT, NetworkTransport, Transport
from pyminuteman.membership.driver.trio_driver import Membership, stop
from pyminuteman.membership.errors import InsecureError, LocalProtocolError
from pyminuteman.membership.messages import Peer
from pyminuteman.membership.own_record import own_record
from pyminuteman.membership.protocol.node import MembershipNode
from pyminuteman.membership.security.cipher import missing_module
from pyminuteman.membership.security.cipher_check import check_cipher
from pyminuteman.membership.security.keyring import Keyring, PlainRing, Ring

if TYPE_CHECKING:
    from pyminuteman.membership.driver.pulse import Pulse


@for_any_caller(BlockingMembership, closed=partial(LocalProtocolError, "this node has left the cluster"))
async def open_membership(
    *,
    name: str,
    bind: Endpoint | Address | None = None,
    advertise: Endpoint | Address | None = None,
    dual_stack: bool = False,
    contacts: Sequence[Contact | Address] = (),
    config: MembershipConfig | None = None,
    keyring: Keyring | None = None,
    cluster: str = "minuteman",
    state_directory: str | os.PathLike[str] | None = None,
    tags: Mapping[str, str] | None = None,
    addresses: Sequence[Address] = (),
    insecure: bool = False,
    transport: Transport | None = None,
    rng: random.Random | None = None,
    leave_at_end: bool = True,
    realtime: bool = True,
) -> AsyncIterator[Membership]:
    """Join a cluster for the duration of the block. The node leaves at the end, however the block ends.

    Use ``async with`` under asyncio or trio, or ``with`` for a :class:`BlockingMembership`. The block's exception is passed on
    unchanged.

    The block is entered at once, before any contact has answered: see :meth:`Membership.wait_joined`. Endpoints may be
    strings, such as ``10.0.0.1:61420`` or ``[fd00::1]``; the port defaults to
    :data:`~pyminuteman.membership.driver.transport.DEFAULT_PORT`.

    Args:
        name: A label for people, up to 64 bytes. No two nodes should share one.
        bind: Where to listen, for UDP and TCP. Port 0 takes a free one.
        advertise: Where others reach this node, if not at ``bind``. With a wildcard ``bind``, the default is the source address
            of the route to the contacts, and it follows that route while the node runs.
        dual_stack: With a bind address of ``[::]``: IPv4 as well.
        contacts: Members to join through; none for the first node of a cluster. Our own endpoint among them does no harm.
            A :class:`~pyminuteman.addresses.HostPort` is resolved periodically, and all its addresses are contacts.
        config: Protocol settings; the ``lan`` profile by default.
        keyring: The keys and the cluster's name. None: nothing is sealed, which requires a loopback address or ``insecure``.
            Memberships may share one; change the keys of each with :meth:`Membership.change_keys`.
        cluster: The cluster's name, when there is no keyring: nodes of other clusters are ignored.
        state_directory: Where id, epoch and known members are kept. None: a new id each time.
        tags: Metadata to publish with this node.
        addresses: Other addresses of this host.
        insecure: Run without a key on a reachable address. Anyone who reaches it can impersonate any member.
        transport: An open transport, replacing ``bind``, ``advertise`` and ``dual_stack``; closed at the end. Unless it is a
            :class:`~pyminuteman.membership.driver.transport.NetworkTransport` the event loop sends the heartbeats and must
            never block.
        rng: For reproducible tests.
        leave_at_end: False for a node that will be back: it stops without leaving (:attr:`Membership.leave_at_end`).
        realtime: Whether the thread that watches the neighbours asks for real-time priority; :attr:`Membership.priority` has
            the answer.

    Raises:
        ConfigurationError: An argument is invalid.
        HostNotReady: The state directory cannot be used, or there is no route yet to derive ``advertise`` from. It is a
            ``ConfigurationError`` that may go away on retry.
        InsecureError: No keyring, and others can reach us.
        MembershipError: The C module cannot be loaded, or libcrypto cannot seal a datagram; the text says what to do.
        OSError: The port is taken, or binding it is not permitted.
    """
    require_blake2()
    check_kind("name", name, str, "a text")
    check_kind("config", config, MembershipConfig | None, "a MembershipConfig, such as MembershipConfig.wan()")
    check_kind("keyring", keyring, Keyring | None, 'a Keyring, such as Keyring(load_key_file(path), cluster="minuteman")')
    check_kind("tags", tags, Mapping | None, 'names and values, such as {"zone": "a"}')
    config = config or MembershipConfig.lan()
    listen, advertised = _endpoint("bind", bind), _endpoint("advertise", advertise)
    seeds = Contacts(parse_contacts(contacts))
    if seeds.names:
        await seeds.look_up()
    if transport is None:
        if listen is None:
            raise ConfigurationError(None, "bind", "set the address to listen on, as in 10.0.0.1:61420")
        transport = NetworkTransport(listen, advertise=advertised, contacts=seeds.endpoints, dual_stack=dual_stack)
    state = pulse = None
    rings = ExitStack()
    try:
        if keyring is None and not (insecure or transport.is_private):
            raise InsecureError(f"{transport.advertised} can be reached by others: set a key, or insecure=True to allow it")
        if state_directory is not None:
            state = await trio.to_thread.run_sync(StateDirectory, Path(state_directory))
        new = NodeId(rng.randbytes(NodeId.SIZE) if rng else os.urandom(NodeId.SIZE))
        wall = time.time()
        identity = Identity(new, int(wall))
        saved: Sequence[SavedMember] = ()
        if state is not None:
            identity = await trio.to_thread.run_sync(partial(state.take_identity, wall, new=new))
            saved = await trio.to_thread.run_sync(state.saved_members)
        ring: Ring = PlainRing(cluster=cluster) if keyring is None else _borrow(keyring, rings)
        me = own_record(
            *identity,
            name=name,
            endpoint=transport.advertised,
            tags=tags or {},
            tags_max_bytes=config.tags_max_bytes,
            addresses=addresses,
            keys=ring.key_ids,
        )
        if isinstance(transport, NetworkTransport):
            pulse = _start_pulse(transport, ring, config, me.id, realtime=realtime)
        node = MembershipNode(
            me,
            config=config,
            rng=rng or random.Random(),  # noqa: S311
            wall_offset=wall - trio.current_time(),
            detector=pulse.detector if pulse else None,
            gossip=pulse.gossip if pulse else None,
        )
        membership = Membership(node, transport=transport, ring=ring, config=config, state=state, pulse=pulse)
        membership.leave_at_end = leave_at_end
        saved = [member for member in saved if member.record.id != me.id]
        membership.remembered.restore(((row.record, row.lost_at) for row in saved), wall=wall, now=trio.current_time())
        membership.remembered.expire({row.record.id for row in saved if row.is_expired})
        known = [member.record for member in membership.remembered.lost.values()]
        async with _running(membership, seeds, [Peer(record.id, record.epoch, record.endpoint) for record in known]):
            yield membership
    finally:
        if pulse is not None:
            pulse.close()
        rings.close()
        transport.close()
        if state is not None:
            state.close()


def _endpoint(what: str, given: Endpoint | Address | None) -> Endpoint | None:
    if given is None or isinstance(given, Endpoint):
        return given
    try:
        return Endpoint.parse(str(given), default_port=DEFAULT_PORT)
    except ValueError as error:
        raise ConfigurationError(None, what, str(error)) from None


def _borrow(keyring: Keyring, rings: ExitStack) -> Keyring:
    check_cipher()
    return rings.enter_context(keyring.borrowed())


def _start_pulse(transport: NetworkTransport, ring: Ring, config: MembershipConfig, me: NodeId, *, realtime: bool) -> Pulse:
    try:
        # Imported here so that the pure parts work without the C module.
        from pyminuteman.membership.driver.pulse import Pulse  # noqa: PLC0415
    except ImportError as error:
        raise missing_module(error) from error
    return Pulse(transport, ring, config, me, realtime=realtime)


@asynccontextmanager
async def _running(membership: Membership, contacts: Contacts, known: Sequence[Peer]) -> AsyncIterator[None]:
    """Run the membership during the block, and say goodbye after it."""
    try:
        async with open_background() as nursery:
            membership.start(nursery, contacts, known)
            try:
                yield
            finally:
                await stop(membership)
    finally:
        membership.end()
        await membership.store()
