"""Finds the addresses of the engine's host, at which its containers publish their ports."""

from collections.abc import Sequence
from urllib.parse import urlsplit

from pyminuteman._system.local_addresses import is_loopback, outward_addresses
from pyminuteman.addresses import WILDCARDS
from pyminuteman.sources.docker.options import DockerOptions
from pyminuteman.sources.host_names.address_cache import HostAddresses


def given_out(member: Sequence[str], outward: Sequence[str]) -> tuple[str, ...]:
    """The host's address in each family. Those of the default routes count only if the cluster is on that network."""
    known = [own for own in member if own not in WILDCARDS and not is_loopback(own)]
    by_family: dict[bool, str] = {}
    for own in [*known, *outward] if not known or known[0] in outward else known:
        by_family.setdefault(":" in own, own)
    return tuple(by_family.values())


async def hosts_of(options: DockerOptions) -> tuple[str, ...]:
    """Find the addresses of the engine's host: from its URL or, if it is local, from the routing table."""
    if options.http.unix_socket is None:
        name = urlsplit(options.url).hostname or ""
        return tuple((await HostAddresses().look_up([name])).values())
    return outward_addresses()
