"""Host set-up besides IPVS: VIP addresses, packet filter rules and sysctls. Each can be checked, applied and undone.

``setup.HostSetup`` combines the steps; a check returns a ``findings.Finding``. Importing this loads neither libnl nor any tool.

Programs may import what ``docs/reference/library.md`` names; other modules may change between releases.
"""

from pyminuteman._util.lazy import keep_old_names

keep_old_names(
    __name__,
    {
        "clock": "doctor.clock",
        "diagnosis": "doctor.diagnosis",
        "filtering": "filter.sets",
        "firewall": "filter.firewall",
        "firewall_step": "filter.step",
        "iptables_rules": "filter.iptables_rules",
        "limits": "doctor.limits",
        "links": "interfaces.links",
        "managers": "doctor.managers",
        "network_settings": "doctor.network_settings",
        "nft_table": "filter.nft_table",
        "reach": "doctor.reach",
        "rights": "doctor.rights",
        "source_address": "interfaces.source_address",
    },
)
