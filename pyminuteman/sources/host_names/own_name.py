"""Recognises the answers for this host's own name that are of no use to other hosts. Pure.

Installers list that name in /etc/hosts at a loopback address. Otherwise systemd answers it with the addresses of all devices,
which include Docker's bridge and the VIPs: see nss-myhostname(8). Other names are left alone, because name servers also use
loopback addresses to block a name.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from pyminuteman.vips.policy import forbidden_kind

THIS_NODE: Final = "127.0.1.1"
"""In an answer, this stands for the node's address. Debian lists a host's own names there, and no others."""


def is_own_name(name: str, own_names: Iterable[str]) -> bool:
    """Whether a name is one of these, with any domain or none."""
    label = name.partition(".")[0]
    return label != "localhost" and any(label == own.lower().partition(".")[0] for own in own_names)


def own_answer(found: Sequence[str], is_local: Callable[[str], bool]) -> Sequence[str]:
    """The answer to keep for the own name. It does not change when devices or VIPs come and go."""
    addresses = set(found)
    if any(forbidden_kind(address) in {"loopback", "link-local"} for address in addresses):
        return [THIS_NODE]
    families = set()
    for address in filter(is_local, addresses):
        if (":" in address) in families:
            return [THIS_NODE]
        families.add(":" in address)
    return found  # one A and one AAAA record leave no choice, and the server may listen only on their network
