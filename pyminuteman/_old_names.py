"""Lets programs import modules by the names that they had in a release. Names are relative to ``pyminuteman``.

Code in this package uses only the present names.
"""

from __future__ import annotations

import sys
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

_MOVED: Final = {
    ("api", "server"): (
        "answers application assets auth event_stream listings openapi page page_routes rendered requests routes sockets "
        "vip_changes wait_route"
    ),
    ("api", "server.metrics"): "exposition process",
    ("api", "views"): "problems summary targets vip_state",
    ("api.problems", "views.problems"): "checks cluster host_names node vips wording",
    ("controller.backends", "controller.backends.checks"): "admission by_vip objections roles stand_ins verdicts vip_verdicts",
    ("controller.backends", "controller.backends.evidence"): "comparison samples shared_results",
    ("controller.backends", "controller.backends.grading"): "cuts hearing hosts suspects view",
    ("controller.backends", "controller.backends.probes"): "gateway_check siblings witnesses",
    ("controller.backends", "controller.backends.watchers"): "absent_hosts laggards prober signs_of_life",
    ("controller.backends", "controller.second_chance"): "chances nudges withdrawals",
    ("controller.kernel", "controller.second_chance"): "stale_flows",
    ("daemon", "api"): "client client_errors",
    ("daemon", "controller"): "connection_watch outcomes",
    ("daemon.api", "api"): "options",
    ("daemon.api", "server"): "openapi",
    ("health", "health.faults"): "host_faults host_tables this_host",
    ("health", "health.kinds"): "exchanges refusals wrapped",
    ("health", "health.running"): "attempts changes connections lateness owners runner target_state timetable turns",
    ("host", "doctor"): "clock diagnosis limits managers network_settings reach rights",
    ("host", "host.announcing"): "announcements client_routes device places",
    ("host", "host.connections"): "knocks tracked_connections",
    ("host", "host.filter"): "firewall iptables_rules nft_table",
    ("host", "host.interfaces"): "links source_address",
    ("host", "host.kernel_calls"): "conntrack netlink nfnetlink",
    ("host", "host.netns"): "namespace_directory namespaces",
    ("host.doctor", "doctor"): "clock diagnosis host_ports limits managers network_settings reach rights",
    ("ipvs", "ipvs.converging"): "cache desired read_back",
    ("ipvs", "ipvs.planning"): "one_destination settling shrinkage spread step weight_zero",
    ("ipvs", "ipvs.searching"): "cuts half_open open_connections search tracked",
    ("kv", "kv.gossip"): (
        "codec crdt entries hashes messages owner_liveness owners persistence replica replication shared state_codec "
        "trio_driver versions"
    ),
    ("membership", "membership.codec"): "decoding encoding",
    ("membership", "membership.driver"): (
        "blocking bulk contacts failed_joins last_writes loss_log node_loop opening priority pulse remembered rollback "
        "state_directory stream_session subscriptions transport trio_driver wire"
    ),
    ("membership", "membership.protocol"): (
        "adjacency admission census detector failure_detector gossip healing hyparview members metrics multicast node relays "
        "routing steps timers views"
    ),
    ("node", "node.parts"): "composition fake_checks kernel_parts namespace_journal shared_kernel",
    ("node", "node.startup"): "arguments joining opening optional_parts serving socket_directory sole_node stages",
    ("node", "node.tasks"): (
        "address_list common_settings configurator floating floating_addresses fresh_checks host_fault_watch host_ports "
        "isolation_watch notices operator_sources saved_pushes traffic_watch unsaved"
    ),
    ("plain", "parsing"): "fields ipvs_words positions readers text typed",
    ("sources", "sources.host_names"): (
        "address_cache backend_names file_names name_changes name_moves own_name saved_addresses this_host"
    ),
    ("sources", "sources.mesos"): "marathon marathon_state recordio",
    ("vips", "dns_server"): "resolv_conf",
    ("vips", "vips.choosing"): "choice former_addresses host_names places source_health",
    ("vips", "vips.naming"): "allocation names",
    ("vips", "vips.table"): (
        "backend_index desired desired_state failures held_backends host_index name_records one_packet slow_start "
        "sorted_map state_times"
    ),
}
"""The modules that have kept their last name, by their old and their new package."""

_RENAMED: Final = {
    "api.metrics": "server.metrics.table",
    "api.part_metrics": "server.metrics.parts",
    "api.traffic_metrics": "server.metrics.traffic",
    "api.traffic_views": "views.traffic",
    "api.views": "views.node",
    "api.vip_views": "views.vips",
    "controller.backends.check_targets": "controller.backends.checks.targets",
    "controller.backends.records": "controller.backends.evidence.probe_records",
    "controller.backends.running_checks": "controller.backends.checks.running",
    "controller.dns": "node.tasks.name_server",
    "controller.node": "controller.loop",
    "daemon.api": "api",
    "daemon.events": "controller.event_log",
    "host.doctor": "doctor",
    "host.filtering": "host.filter.sets",
    "host.firewall_step": "host.filter.step",
    "kv.etcd_index": "kv.etcd.index",
    "kv.etcd_session": "kv.etcd.session",
    "kv.etcd_transactions": "kv.etcd.transactions",
    "kv.etcd_values": "kv.etcd.values",
    "node.rehearsal": "node.dry_run",
    "node.shortfall": "views.not_balanced",
    "parsing.costly": "parsing.limits",  # `from pyminuteman.plain import costly` looks here
    "parsing.strangers": "parsing.other_formats",
    "plain": "parsing",
    "plain.costly": "parsing.limits",
    "plain.strangers": "parsing.other_formats",
    "sources.consul_services": "sources.consul.services",
    "sources.mesos_json": "sources.lenient_json",
    "sources.mesos_lookup": "sources.host_names.address_cache",
    "sources.mesos_outage": "sources.mesos.outage",
    "sources.mesos_servers": "sources.mesos.servers",
    "sources.mesos_state": "sources.mesos.state",
    "sources.mesos_tasks": "sources.mesos.tasks",
    "sources.mesos_vips": "sources.mesos.vips",
    "vips.dns": "dns_server.responder",
    "vips.dns_errors": "dns_server.errors",
    "vips.dns_forwarder": "dns_server.forwarder",
    "vips.dns_places": "dns_server.places",
    "vips.dns_server": "dns_server.server",
}
"""The new name of each other module or package."""


def new_names() -> dict[str, str]:
    """The present name of each module, by its old name. Both are complete names."""
    names = dict(_RENAMED)
    for (old, new), modules in _MOVED.items():
        names.update((f"{old}.{module}", f"{new}.{module}") for module in modules.split())
    return {f"pyminuteman.{old}": f"pyminuteman.{new}" for old, new in names.items()}


class _Finder:
    """The finder and loader of the old names (importlib, "MetaPathFinder" and "Loader")."""

    def __init__(self) -> None:
        self._new_names = new_names()

    def find_spec(self, name: str, _path: object, _target: object = None, /) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in self._new_names else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        # Another thread that imports the same name at this moment can keep the stand-in, so it must work too.
        stand_in = ModuleType(spec.name)
        vars(stand_in)["__getattr__"] = partial(getattr, import_module(self._new_names[spec.name]))
        return stand_in

    def exec_module(self, module: ModuleType) -> None:
        # The import statement takes its result from sys.modules, so both names are one module.
        sys.modules[module.__name__] = import_module(self._new_names[module.__name__])


def install() -> None:
    # It must come first. In a package that has moved, the usual finder would load a second copy of each module.
    sys.meta_path.insert(0, _Finder())
