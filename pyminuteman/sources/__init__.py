"""Sources of desired state: each yields its complete set of VIPs whenever that changes.

Programs may import what ``docs/reference/library.md`` names; other modules may change between releases.
"""

from pyminuteman._util.lazy import keep_old_names

keep_old_names(
    __name__,
    {
        "consul_services": "consul.services",
        "marathon": "mesos.marathon",
        "marathon_state": "mesos.marathon_state",
        "mesos_json": "lenient_json",
        "mesos_lookup": "address_cache",
        "mesos_outage": "mesos.outage",
        "mesos_servers": "mesos.servers",
        "mesos_state": "mesos.state",
        "mesos_tasks": "mesos.tasks",
        "mesos_vips": "mesos.vips",
        "recordio": "mesos.recordio",
    },
)
