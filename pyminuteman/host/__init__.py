"""Host set-up besides IPVS: VIP addresses, packet filter rules and sysctls. Each can be checked, applied and undone.

``setup.HostSetup`` combines the steps; a check returns a ``findings.Finding``. Importing this loads neither libnl nor any tool.

Programs may import what ``docs/reference/library.md`` names; other modules may change between releases.
"""

from pyminuteman.lazy import keep_old_names

keep_old_names(
    __name__,
    {
        "filtering": "filter.sets",
        "firewall": "filter.firewall",
        "firewall_step": "filter.step",
        "iptables_rules": "filter.iptables_rules",
        "nft_table": "filter.nft_table",
    },
)
