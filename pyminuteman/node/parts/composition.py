"""Makes the parts of a node from the configuration."""

import socket
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from functools import partial
from typing import Final

from pyminuteman.addresses import WILDCARDS
from pyminuteman.config.settings import Configuration, NodeConfig
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.claims.own import Vouch
from pyminuteman.controller.claims.sources import PublishOptions, SourceRunner, Sources
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.options import SourceConfig
from pyminuteman.kv import GossipStore
from pyminuteman.kv.gossip.first_sync import ALONE_SECONDS
from pyminuteman.kv.gossip.opening import running_store
from pyminuteman.kv.lapses import LapsingStore
from pyminuteman.membership import Keyring, Membership, load_key_file, open_membership
from pyminuteman.sources.base import Source
from pyminuteman.sources.kinds import kind_of
from pyminuteman.sources.options import parse_source
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.policy import ANYBODY, Networks, Policy, Rule
from pyminuteman.vips.table.desired import DesiredTable

PROGRAM: Final = "program"
"""The name of the source that holds the VIPs of :meth:`pyminuteman.node.Node.set_vips`."""
_STORE_FILE: Final = "store.db"


def membership_of(config: Configuration) -> AbstractAsyncContextManager[Membership]:
    """A context manager that opens the membership.

    Raises:
        KeyringError: The key file is invalid.
    """
    node, cluster = config.node, config.cluster
    keyring = None if cluster.key_file is None else Keyring(load_key_file(cluster.key_file), cluster=cluster.name)
    return open_membership(
        name=node.name or socket.gethostname(),
        bind=node.bind,
        advertise=node.advertise,
        contacts=cluster.contacts,
        config=config.membership,
        keyring=keyring,
        cluster=cluster.name,
        state_directory=node.state_directory,
        tags=dict(node.tags),
        addresses=node.addresses,
        insecure=cluster.insecure,
        realtime=node.realtime,
        leave_at_end=False,  # a start that fails must not take the VIPs of the previous run away
    )


def store_of(
    config: Configuration, membership: Membership, *, is_single: bool = False
) -> AbstractAsyncContextManager[LapsingStore]:
    """A context manager that opens the store; enter it within the membership's. A single host waits for no neighbour."""
    store = config.store
    if store.engine == "gossip":
        gossip: AbstractAsyncContextManager[GossipStore] = running_store(
            membership,
            limits=store.limits,
            path=config.node.state_directory / _STORE_FILE,
            alone_seconds=0.0 if is_single else ALONE_SECONDS,
            is_of_node=True,
        )
        return gossip
    from pyminuteman.etcd.client import EtcdCredentials  # noqa: PLC0415 - slow to import, and few stores are in etcd
    from pyminuteman.http_client import HttpOptions  # noqa: PLC0415
    from pyminuteman.kv.etcd import TIMEOUT_SECONDS, open_etcd_store  # noqa: PLC0415

    etcd = store.etcd
    credentials = None if etcd.password_file is None else EtcdCredentials(etcd.user, etcd.password_file)
    options = HttpOptions(
        ca_file=etcd.ca,
        certificate_file=etcd.cert,
        key_file=etcd.key,
        token_file=etcd.token_file if credentials is None else None,
        timeout_seconds=TIMEOUT_SECONDS,
    )
    return open_etcd_store(
        etcd.endpoints, membership.me.id, prefix=etcd.prefix, limits=store.limits, options=options, credentials=credentials
    )


def lacks_saved_store(config: Configuration) -> bool:
    """Whether the store will begin empty. One in etcd keeps nothing on this host."""
    return config.store.engine == "gossip" and not (config.node.state_directory / _STORE_FILE).exists()


def member_addresses(membership: Membership) -> tuple[str, ...]:
    """The addresses at which other nodes know this host, first the one that the membership uses."""
    return membership.me.endpoint.address, *membership.me.addresses


def own_addresses(config: Configuration, membership: Membership) -> frozenset[str]:
    """The addresses of this host, as far as they are known."""
    addresses = {*member_addresses(membership), config.node.bind.address, *config.node.addresses}
    return frozenset(addresses).difference(WILDCARDS)


def builder(config: Configuration, own: frozenset[str]) -> DesiredStateBuilder:
    """Make the builder of the desired state."""
    table = DesiredTable(own_addresses=own, book=AddressBook(config.names.ranges))
    return DesiredStateBuilder(ClaimTable(), table, policy_of(config))


def is_written(source: SourceConfig) -> bool:
    """Whether operators or their programs write a source's VIPs themselves."""
    return kind_of(source.kind).vouches_for == "everything"


def policy_of(config: Configuration, written_elsewhere: Iterable[str] = ()) -> Policy:
    """The effective policy. ``written_elsewhere`` names operator-written sources of other nodes.

    Without configured rules, operator-written sources and programs may claim any managed address; tasks, whose labels are
    untrusted, only names. The node's own ports are always guarded: membership (bound and advertised) and the API.
    """
    places = (config.node.bind, config.node.advertise, config.api.tcp)
    ports = frozenset(place.port for place in places if place is not None and place.port)
    policy = replace(config.policy, guarded_ports=config.policy.guarded_ports | ports, floating=frozenset(config.host.floating))
    if policy.rules != Policy().rules:
        return policy
    managed = Networks(*config.ipvs.networks)
    written = [source.name for source in config.sources if is_written(source)]
    # Our own configuration has the last word on what a name stands for.
    written += [name for name in sorted({PROGRAM, *written_elsewhere} - {ANYBODY}) if config.source(name) is None]
    rules = tuple(Rule(source=name, vip_networks=managed) for name in written)
    return replace(policy, rules=(*rules, Rule()))


def reader_of(source: SourceConfig, node: NodeConfig | None = None, membership: Membership | None = None) -> Source:
    """Build a source without opening it. A local engine's containers are given out at the node's address.

    Raises:
        ConfigurationError: Its place is invalid.
    """
    if source.is_pushed:
        return PushSource(f"push:{source.name}")
    reader = parse_source(source.place if node is None else _with_agent(source, node))
    if source.kind == "docker" and membership is not None:
        from pyminuteman.sources.docker.local_names import LocalNames  # noqa: PLC0415 - it needs an extra
        from pyminuteman.sources.docker.source import DockerSource  # noqa: PLC0415 - it needs an extra

        assert isinstance(reader, DockerSource)  # by its kind
        reader.local_names = LocalNames()
        reader.member_addresses = partial(member_addresses, membership)
    return reader


def _with_agent(source: SourceConfig, node: NodeConfig) -> str:
    """A source's place, with this host's configured address added as ``agent`` for a local container engine."""
    place, known = source.place, (node.advertise or node.bind).address
    is_local = source.kind == "docker" and not place.partition(":")[2].strip().startswith("http")
    if not is_local or known in WILDCARDS or "agent=" in place:
        return place
    return f"{place}{'&' if '?' in place else '?'}agent={known}"


def sources(
    config: Configuration,
    readers: Mapping[str, Source],
    *,
    before: Mapping[str, SourceRunner],
    make_runner: Callable[[str, Source], SourceRunner],
    given: Collection[str] = (),
) -> Sources:
    """Build the sources from a validated configuration, reusing the runners in ``before``. Neither blocks nor fails.

    ``readers`` has the sources that are new or whose place changed, from :func:`reader_of`. ``given`` names a program's own
    objects.
    """
    runners: list[SourceRunner] = []
    for source in config.sources:
        runner, reader = before.get(source.name), readers.get(source.name)
        if runner is None:
            runner = make_runner(source.name, readers[source.name])
        elif reader is not None:
            runner.reopen(reader)
        runner.set_silence(source.silence_seconds, withdraws=source.on_silence == "withdraw")
        runner.is_registry = _is_registry(source, runner.source)
        runner.may_name_files = source.name in given or source.is_pushed or is_written(source)
        runners.append(runner)
    options = {source.name: PublishOptions(source.publish, vouch=vouch_of(config, source)) for source in config.sources}
    health = {source.name: config.health_of(source.name) for source in config.sources}
    return Sources(runners=runners, options=options, health=health, policy=config.health)


def _is_registry(source: SourceConfig, reader: Source) -> bool:
    if isinstance(reader, PushSource):
        return False
    if source.is_pushed:  # a program's object of no known kind, which may well ask a server
        return True
    return kind_of(source.kind).is_registry


def vouch_of(config: Configuration, source: SourceConfig) -> Vouch:
    """The backends that a source vouches for.

    An operator-written source may use any address, unless a rule that names it sets ``backend_networks``.
    """
    if not is_written(source):
        return kind_of(source.kind).vouches_for == "backends"
    bounds = [text for rule in config.policy.rules if rule.source == source.name for text in rule.backend_networks.texts]
    return Networks(*bounds) if bounds else True
