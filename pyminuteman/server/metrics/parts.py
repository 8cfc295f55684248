"""Metric names and help texts for the counters that the daemon's components keep. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from pyminuteman.server.metrics.exposition import COUNTER, GAUGE, family


@dataclass(frozen=True, slots=True)
class Part:
    """The counters of one component, each exported as a metric without labels.

    Attributes:
        title: The component's name.
        prefix: Prepended to a counter's key to form the metric name.
        texts: Help texts by key. Counters end in ``_total``.
        names: Exceptions to that naming, by key.
        elsewhere: Prefixes of keys that are exported elsewhere, with labels.
    """

    title: str
    prefix: str
    texts: Mapping[str, str]
    names: Mapping[str, str] = field(default_factory=dict)
    elsewhere: tuple[str, ...] = ()

    def name(self, key: str) -> str:
        """The metric name for a key, known or not."""
        if key in self.texts:
            return self.names.get(key, self.prefix + key)
        return f"minuteman_{self.title}_{key.removeprefix(f'{self.title}_')}"

    def exposition(self, numbers: Mapping[str, float]) -> Iterator[bytes]:
        """Yield all counters, including those without a help text."""
        for key, value in numbers.items():
            if not key.startswith(self.elsewhere):
                name = self.name(key)
                text = self.texts.get(key, f"Undocumented {self.title} counter.")
                yield from family(name, COUNTER if name.endswith("_total") else GAUGE, text, [("", value)])


MEMBERSHIP: Final = Part(
    "membership",
    "minuteman_",
    {
        "active_view_size": "Neighbours.",
        "passive_view_size": "Spare contacts.",
        "table_size": "Records of members.",
        "health_score": "How late this process runs; 0 is on time. Its timeouts grow with it.",
        "round_trip_seconds": "Mean of the last round trips to neighbours.",
        "answer_timeout_seconds": "The longest time that this node currently waits for a neighbour's answer.",
        "confirmations_total": "Times that a neighbour stopped answering and other nodes were asked to probe it.",
        "false_alarms_total": "Times that a silent neighbour answered again before it became suspect.",
        "suspicions_total": "Members that became suspect.",
        "refuted_total": "Suspect members that answered again before they were marked down.",
        "downs_total": "Members marked down.",
        "stalls_total": "Stalls of the daemon's loop.",
        "pulse_stalls_total": "Late heartbeats: the process did not run.",
        "pulse_silences_total": "Stalls that lasted so long that this node stopped sending heartbeats.",
        "pulse_demotions_total": "Times that a flood of packets made the heartbeat thread give up real-time priority.",
        "payloads_unread_total": "Messages that the loop did not read in time.",
        "joins_denied_total": "Joining nodes that were redirected to other members.",
        "reach_rebuilds_total": "Times that the set of reachable members was computed from scratch.",
        "records_dropped_total": "Records dropped because the table was full.",
        "multicast_delivered_total": "Multicast packets that arrived.",
        "multicast_duplicates_total": "Multicast packets that arrived more than once.",
        "multicast_repaired_total": "Packets that had to be requested.",
        "multicast_expired_total": "Packets no longer kept for neighbours.",
        "multicast_unawaited_total": "Announcements skipped, because too many packets were awaited.",
        "multicast_unread_total": "Packets not read in time.",
        "unicast_dropped_total": "Packets not sent, because the member was unknown, was down or had left.",
        "notifications_waiting": "Unread notifications.",
        "internal_faults_total": "Internal errors; see the log.",
        "messages_unknown_total": "Messages of an unknown kind.",
        "messages_unknown_sender_total": "Messages from processes that this node has forgotten.",
        "messages_no_common_version_total": "Messages of nodes without a common protocol version.",
        "indirect_probes_refused_total": "Requests to probe a non-member.",
        "records_refused_total": "Invalid records.",
        "records_known_total": "Known records.",
        "records_new_total": "New records.",
        "records_repaired_total": "Records learnt by comparing tables instead of gossip.",
        "repairs_total": "Comparisons of differing tables.",
        "outdone_total": "Times that another process used this node's id, so that this node moved to a later epoch.",
        "refutations_total": "Suspicions of this node that it refuted.",
        "datagrams_malformed_total": "Datagrams that were authentic but contained no valid message.",
        "datagrams_under_our_id_total": "Datagrams from another node that uses this node's id.",
        "datagrams_epoch_ahead_total": "Datagrams whose epoch was too far in the future.",
        "datagrams_old_epoch_total": "Datagrams from an earlier run of a node.",
        "datagrams_impersonating_total": "Datagrams from a second process that uses a member's id.",
        "bulk_queued_bytes": "Bytes waiting to be sent over TCP.",
        "bulk_connections": "Open TCP connections from other nodes.",
        "bulk_failed_total": "Failed TCP connections.",
        "state_write_failures_total": "Failed writes of the state directory.",
    },
    names={
        "round_trip_seconds": "minuteman_probe_rtt_seconds",
    },
    elsewhere=(
        *(
            "members_",
            "refused_",
            "links_lost_",
            "datagrams_unsent_",
            "datagrams_sent_",
            "datagrams_received_",
            "datagram_bytes_",
        ),
        *("bulk_sent_", "bulk_received_", "bulk_dropped_", "bulk_refused_", "bulk_unauthenticated_"),
    ),
)

STORE: Final = Part(
    "store",
    "minuteman_",
    {
        "store_entries": "Entries of all nodes.",
        "store_own_entries": "Entries of this node.",
        "store_tombstones": "Remembered removals of entries.",
        "store_shared_values": "Shared values, such as drains and weights set by operators.",
        "store_shared_tombstones": "Remembered removals of shared values.",
        "store_shared_refused_total": "Shared values refused because the store was full.",
        "store_comparisons_total": "Comparisons with a neighbour.",
        "store_comparisons_differing_total": "Comparisons that found a difference.",
        "store_parts_of_unknown_lives_total": "Updates from nodes that this node did not know yet.",
        "store_parts_refused_total": "Updates refused because they exceeded a limit.",
        "store_answers_cut_total": "Answers sent in several parts.",
        "store_packets_dropped_total": "Packets not read in time.",
        "store_payloads_malformed_total": "Malformed packets.",
        "store_messages_unknown_total": "Messages of an unknown kind.",
        "store_internal_faults_total": "Internal errors; see the log.",
        "store_write_failures_total": "Failed writes of the database.",
        "store_watch_overflows_total": "Readers that fell behind and read everything again.",
        "store_invalid_total": "Keys or values in etcd that have an unknown format.",
        "store_etcd_reading_failures_total": "Failed readings.",
        "store_etcd_readings_total": "Readings of the whole prefix.",
        "store_etcd_watches_total": "Watches begun.",
        "store_etcd_compactions_total": "Watches whose history was compacted.",
        "store_etcd_failovers_total": "Failovers to another etcd server.",
        "store_etcd_writes_total": "Committed writes.",
        "store_etcd_write_failures_total": "Failed writes.",
        "store_etcd_conflicts_total": "Writes that conflicted with another node's write.",
        "store_etcd_leases_lost_total": "Lost leases.",
    },
)

HEALTH: Final = Part(
    "health",
    "minuteman_health_",
    {
        "unconfirmed": "Backends without a verdict yet.",
        "running": "Running checks.",
        "waiting": "Waiting checks.",
        "late": "Checks that stay well behind their interval.",
        "checks_total": "Checks made.",
        "passed_total": "Passed checks.",
        "failed_total": "Failed checks.",
        "timed_out_total": "Checks that timed out.",
        "void_total": "Checks that do not count, because of an error on this host.",
        "became_healthy_total": "Backends that became healthy.",
        "became_unhealthy_total": "Backends that became unhealthy.",
        "coalesced_total": "Changes replaced before they were read.",
    },
    names={
        "running": "minuteman_health_checks_running",
        "waiting": "minuteman_health_checks_waiting",
        "late": "minuteman_health_checks_late",
        "passed_total": "minuteman_health_checks_passed_total",
        "failed_total": "minuteman_health_checks_failed_total",
        "timed_out_total": "minuteman_health_checks_timed_out_total",
        "void_total": "minuteman_health_checks_void_total",
    },
    elsewhere=("targets", "healthy"),
)

SECOND_CHANCE: Final = Part(
    "second_chance",
    "minuteman_second_chance_",
    {
        "refusals_total": "Refusals of new connections that the kernel reported: at most 1,000 a second.",
        "repeated_syns_total": "Repeated SYNs without an answer that the kernel reported: at most 100 a second.",
        "retried_total": "Connections that were given another backend.",
        "passed_total": (
            "Reported refusals that reached their clients, because no other backend answered or no chance was left."
        ),
        "nudges_total": "Packets that were sent to make a retried client repeat its SYN at once.",
        "missed_nudges_total": (
            "Retried connections that got no such packet: their backend stayed in use, or it could not be sent."
        ),
        "overflows_total": "Times that reports were lost, because they came faster than they were read.",
        "probes_total": "Probes of backends and hosts from this host.",
        "ejections_total": "Times that a backend in use was taken out of a VIP because this host could not connect to it.",
    },
    names={"probes_total": "minuteman_probes_total", "ejections_total": "minuteman_ejections_total"},
)
DNS: Final = Part(
    "dns",
    "minuteman_dns_",
    {
        "datagrams_total": "Queries over UDP.",
        "messages_total": "Queries over TCP.",
        "truncated_total": "Answers cut short, so that the client asks over TCP.",
        "oversized_total": "Queries too large to be read.",
        "unsent_total": "Answers that could not be sent.",
        "receive_errors_total": "Failed readings of the UDP socket.",
        "connections_total": "Accepted connections.",
        "connections_refused_total": "Connections refused because too many were open.",
        "connections_timed_out_total": "Connections closed because the client was idle or slow.",
        "connections_broken_total": "Connections that broke.",
        "forwarded_total": "Queries passed on to the host's resolvers.",
        "forwarding_failed_total": "Forwarded queries that got no answer, or were dropped because too many were waiting.",
    },
    elsewhere=("queries_",),
)

API: Final = Part(
    "api",
    "minuteman_api_",
    {
        "connections_open": "Open connections.",
        "streams_open": "Open event streams.",
        "connections_total": "Accepted connections.",
        "refused_connections_total": "Connections refused because too many were open.",
        "idle_closed_total": "Idle connections closed to make room.",
        "requests_total": "Requests.",
        "malformed_total": "Malformed or too large requests.",
        "slow_readers_total": "Clients disconnected because they stopped reading.",
        "failures_total": "Internal errors; see the log.",
        "cut_total": "Shutdowns that cut connections.",
        "streams_refused_total": "Event streams refused because too many were open.",
        "events_missed_total": "Events that slow readers missed.",
        "refused_requests_total": "Requests refused for lack of access, or under load.",
    },
    names={
        "refused_connections_total": "minuteman_api_connections_refused_total",
        "refused_requests_total": "minuteman_api_requests_refused_total",
    },
    elsewhere=("answers_",),
)
