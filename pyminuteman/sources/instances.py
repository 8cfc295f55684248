"""Makes the instances of a service in Consul or Nomad the backends of a VIP. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.parsing.fields import Invalid
from pyminuteman.sources.backend_rows import read_backend
from pyminuteman.sources.base import SourceProblem
from pyminuteman.sources.document import parse_vip, parse_vip_with
from pyminuteman.vips.model import VIP, InvalidVIPError, VIPKey

BACKUP: Final = "backup"
"""The one tag that describes an instance, and not its VIP."""


class Instance(NamedTuple):
    """An instance of a service that could take connections.

    Attributes:
        where: Service, id and node; used in problems and for sorting.
        address: An IP address or a host name.
        weight: 0 if it must get no new connections.
        agent: Its node's IP address; empty if the node has none.
        tags: Its ``minuteman.`` tags, without the prefix.
        is_halted: Whether it becomes a halted backend.
        local: Its own endpoint behind its host's port mapping, if any.
        needs_docker_proxy: That of its backend.
    """

    where: str
    address: str
    port: int
    weight: int
    agent: str
    tags: frozenset[str]
    is_halted: bool = False
    local: str = ""
    needs_docker_proxy: bool = False


class Rows:
    """What stands for each instance in one VIP's document. It is kept from one change of the VIP to the next."""

    def __init__(self, with_agents: bool) -> None:
        self._with_agents = with_agents
        self._known: dict[Instance, object] = {}

    def of(self, instances: Sequence[Instance], key: VIPKey) -> list[tuple[str, object]]:
        self._known = {instance: self._known.get(instance) or self._read(instance, key) for instance in instances}
        return [(instance.where, row) for instance, row in self._known.items()]

    def _read(self, instance: Instance, key: VIPKey) -> object:
        row: dict[str, object] = {"address": instance.address, "port": instance.port, "weight": instance.weight}
        if instance.local:
            row["local"] = instance.local
        if self._with_agents and instance.agent:
            row["agent"] = instance.agent
        for name, _, value in (tag.partition("=") for tag in sorted(instance.tags)):
            if name == BACKUP:
                row[name] = value or True
        try:
            backend = read_backend(row, key)
        except Invalid, InvalidVIPError:
            return row  # the document's parser words the error
        if instance.is_halted or instance.needs_docker_proxy:
            return replace(backend, is_halted=instance.is_halted, needs_docker_proxy=instance.needs_docker_proxy)
        return backend


@dataclass
class Offer:
    """A VIP as one service describes it. Each part is built when it is first needed, and may raise SourceError."""

    document: Mapping[str, object]
    instances: Sequence[Instance]
    principal: str
    rows: Rows

    @cached_property
    def key(self) -> VIPKey:
        return parse_vip(self.document, "").key

    @cached_property
    def built(self) -> tuple[VIP, list[SourceProblem]]:
        """The VIP, and the problems of the instances that it lacks."""
        problems: list[SourceProblem] = []
        chosen: dict[tuple[str, int], Instance] = {}
        # If an endpoint is registered twice, prefer the healthy entry: a stale entry's check fails forever.
        for instance in sorted(self.instances, key=lambda instance: Verdict.of(instance.weight > 0) is not Verdict.GOOD):
            if (instance.address, instance.port) in chosen:
                reason = f"{instance.address}:{instance.port} already belongs to another instance"
                problems.append(SourceProblem(instance.where, reason))
            else:
                chosen[instance.address, instance.port] = instance
        vip = parse_vip_with(self.document, self.rows.of(list(chosen.values()), self.key), problems)
        return replace(vip, principal=self.principal), problems
