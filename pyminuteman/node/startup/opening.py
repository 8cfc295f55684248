"""open_node, which checks its arguments and then takes a node through its :mod:`~pyminuteman.node.startup.stages`."""

import logging
import os
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import trio

from pyminuteman._system.fips import require_blake2
from pyminuteman._util.arguments import check_kind, check_list
from pyminuteman._util.portal.opening import for_any_caller
from pyminuteman.addresses import Address, Contact, Endpoint, Network
from pyminuteman.config.checks import remarks
from pyminuteman.config.settings import Configuration
from pyminuteman.extras import check_extra
from pyminuteman.ipvs import TableBackend
from pyminuteman.node.errors import NotNow
from pyminuteman.node.node import CLOSED, BlockingNode, Node
from pyminuteman.node.startup import stages
from pyminuteman.node.startup.arguments import Request, read_arguments
from pyminuteman.node.startup.joining import keep_keys
from pyminuteman.node.startup.serving import serving
from pyminuteman.node.token import read_token
from pyminuteman.sources.base import Source

_log = logging.getLogger("pyminuteman.daemon")


@for_any_caller(BlockingNode, closed=partial(NotNow, CLOSED))
async def open_node(
    *,
    contacts: Sequence[Contact | Address] | None = None,
    key_file: str | os.PathLike[str] | None = None,
    name: str | None = None,
    bind: Endpoint | Address | None = None,
    state_directory: str | os.PathLike[str] | None = None,
    networks: Sequence[Network] = (),
    sources: Mapping[str, Source | str | os.PathLike[str]] | None = None,
    settings: Mapping[str, Any] | Configuration | None = None,
    kernel: TableBackend | None = None,
    leave_at_end: bool = False,
    token: str | None = None,
    api: bool = False,
) -> AsyncIterator[Node]:
    """Run a node for the duration of the block: it sets the host up, and balances the VIPs of its cluster there.

    Use ``async with`` under asyncio or trio, or ``with`` for a :class:`BlockingNode`. Without ``token``, ``contacts``,
    ``key_file`` and ``bind`` the node is a single host. It needs root, or ``CAP_NET_ADMIN`` and a state directory that it may
    write.

    However the block ends, the node says goodbye to its cluster, and the block's exception is passed on unchanged. The kernel
    keeps balancing, so a restart of the program disturbs no connection.

    Args:
        contacts: Members to join through, by address or DNS name. This host may be among them.
        key_file: The cluster's keys, as ``minuteman keys generate`` or :func:`~pyminuteman.membership.save_key_file` writes
            them.
        name: A label for people, unique in the cluster. The default is the host's name.
        bind: Where to listen for other nodes. The default is port 61420 of every address.
        state_directory: Where the node keeps its identity, its VIPs, and which of the kernel's services are its own. The
            default is ``/var/lib/pyminuteman``, or ``/run/pyminuteman`` for a single host.
        networks: Where VIPs may be, besides 198.18.0.0/15 and 11.0.0.0/8. Use the same on all nodes.
        sources: Further sources of VIPs by name: a :class:`~pyminuteman.sources.base.Source`, a place such as
            ``"docker:"``, or the path of files. They run on the node's trio loop.
        settings: Any other setting of the daemon's configuration but ``log``, in the shape of the file:
            ``{"health": {"check": "http:/health"}}``.
        kernel: A :class:`~pyminuteman.testing.fake_kernel.FakeKernel`, for tests without root. The host is then left alone, the
            state directory is a temporary one, and nothing is sent to backends unless the kernel asks for it or
            ``settings`` names a check.
        leave_at_end: The first value of :attr:`Node.leave_at_end`.
        token: What ``minuteman token`` prints. It gives the cluster's shared settings, and the default of ``contacts``. Its
            keys are written to ``key_file``, by default ``cluster.key`` in the state directory, unless that file exists.
        api: Whether to serve the daemon's API, metrics and web page, as ``settings["api"]`` says. By default that is on the
            socket which ``minuteman status`` asks. It needs the extra ``daemon``.

    Raises:
        ConfigurationError: An argument or a setting is invalid.
        HostNotReady: The state directory or the API's socket cannot be used, or there is no route to the contacts yet.
            A later attempt may succeed.
        KeyringError: The key file is invalid, or other users can read it.
        IPVSUnavailableError: The kernel has no IPVS; the message says what to do.
        AnotherNode: A daemon or another node balances in this network namespace, and has not ended within 10 s.
        OSError: The port is taken.
    """
    require_blake2()
    check_list("contacts", str(contacts) if isinstance(contacts, Endpoint) else contacts, "10.0.0.1")
    check_list("networks", networks, "10.200.0.0/16")
    check_kind("token", token, str | None, "the text that 'minuteman token' prints")
    check_kind("api", api, bool, 'True or False, with any options in settings["api"]')
    if api:
        check_extra("daemon")  # before the host is changed
    joining = None if token is None else read_token(token)
    given = {"contacts": contacts, "key_file": key_file, "name": name, "bind": bind, "state_directory": state_directory}
    async with AsyncExitStack() as stack:
        if isinstance(settings, Configuration):  # the daemon's, which it has read from files and validated
            assert not any((*given.values(), networks, sources, token)), "a whole configuration leaves no argument to add"
            request = Request(settings, {}, is_single=False, is_program=False)
        else:
            request = read_arguments(
                given,
                networks=networks,
                sources=sources or {},
                settings=settings or {},
                private_state=None if kernel is None else _temporary_directory(stack),
                token=joining,
                api=api,
            )
            if joining is not None and request.config.cluster.key_file is not None:
                await trio.to_thread.run_sync(keep_keys, request.config.cluster.key_file, joining)
            for remark in remarks(request.config):
                _log.warning("settings: %s", remark)

        host = await stages.claim_host(request.config, kernel, stack)
        cluster = await stages.join_cluster(request, host, stack)
        setup = await stages.set_up_host(request, host, stack)  # meanwhile the store catches up with the cluster
        loop = await stages.make_loop(request, host, cluster, setup, stack)
        interfaces = stages.make_interfaces(request, host, loop)
        node = await stages.start(request, host, cluster, loop, interfaces, stack=stack)
        if api:
            await stack.enter_async_context(serving(interfaces.parts, request.client_sources()))
        node.leave_at_end = leave_at_end  # only now, so that a failed start takes no VIPs from the other hosts
        yield node


def _temporary_directory(stack: AsyncExitStack) -> Path:
    directory = tempfile.TemporaryDirectory(prefix="pyminuteman-")
    return Path(stack.enter_context(directory))
