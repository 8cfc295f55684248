"""The rules in DOCKER-USER that accept the replies to a VIP's connections, where Docker would drop them.

Requests leave IPVS as the host's own packets, and always arrive. Replies are forwarded, so they meet Docker's rules in two
cases:

- The backend is a container of this host, which IPVS reaches at its own address, and the client is on another bridge. Docker
  before 28 drops all that goes from one of its bridges to another (libnetwork/drivers/bridge/setup_ip_tables_linux.go).
- The client is outside the host, and the backend is on another host. Docker of any version sets the policy of FORWARD to DROP.

An ``accept`` in another table cannot undo a drop, so our rules are in DOCKER-USER, the chain that Docker leaves to others.

1. The chain is Docker's. We never create it, and write our rules whenever it is there.
2. In the first case, an address keeps its rule for as long as it is served, even across a restart: removed backends still
   finish their connections. In the second case it always has one.
3. Like IPVS's table, the rules stay when the daemon ends. The next daemon removes those that it does not need.
"""

import socket
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from pyminuteman.addresses import canonical_address
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.iptables_rules import COMMENT
from pyminuteman.host.filter.sets import family_of
from pyminuteman.host.filter.tool import IPTables, Nft, variants
from pyminuteman.ipvs import ServiceKey

STEP: Final = "containers"
CHAIN: Final = "DOCKER-USER"
_SINCE_28: Final = "DOCKER-FORWARD"
"""A Docker with this chain accepts established connections before it isolates."""
_FAMILIES: Final = {4: "ip", 6: "ip6"}
_ISOLATED: Final = "with Docker before 28, containers cannot reach a VIP's backends in other networks of this host"
_DROPPED: Final = "Docker may drop the replies to clients outside this host"
_UNREADABLE_HINT: Final = "install iptables; iptables-legacy also needs CAP_NET_RAW, which the drop-in iptables.conf gives"


class _Chain(NamedTuple):
    """DOCKER-USER as it was read. ``ours`` has our rules by their address."""

    tool: IPTables
    ours: dict[str, str]
    is_isolating: bool

    def set_to(self, addresses: Collection[str]) -> None:
        lines = [f"-D {CHAIN} {rule}" for address, rule in self.ours.items() if address not in addresses]
        lines += [f"-I {CHAIN} {_rule(address)}" for address in sorted(addresses) if address not in self.ours]
        if lines:
            self.tool.write("\n".join(["*filter", *lines, "COMMIT\n"]))


class ReplyRules:
    """Our rules in DOCKER-USER, in the network namespace of the calling thread.

    ``outside`` are the addresses whose clients are outside the host.
    """

    def __init__(self, outside: Iterable[str] = ()) -> None:
        self._outside = self._fixed = frozenset(map(canonical_address, outside))
        self._wanted: tuple[frozenset[str], Iterable[ServiceKey]] | None = None
        self._written: dict[int, set[str]] = {}
        """The addresses that should still have their rule, by IP version. A version is missing until it has been read."""

    def want(self, vips: frozenset[str], served: frozenset[ServiceKey], borrowed: frozenset[str] = frozenset()) -> None:
        """Note the VIP addresses that have a container of this host as a backend, and all our services in the kernel.

        ``borrowed`` has the addresses of host ports, whose clients are outside too.
        """
        self._outside = self._fixed | borrowed
        self._wanted = vips, served

    def restore(self) -> bool:
        """Write what is wanted; return whether another program had removed some of it. Blocks.

        Raises:
            HostSetupError: The rules are needed, or may be, and cannot be written. The other IP version is done.
        """
        if self._wanted is None:
            return False
        vips, served = self._wanted
        were_removed, errors = False, []
        for version in _FAMILIES:
            try:
                were_removed |= self._restore(version, _of_version(vips, version), served)
            except HostSetupError as error:
                errors.append(error)
        if errors:
            raise HostSetupError(STEP, f"{_DROPPED if self._outside else _ISOLATED}: {errors[0].reason}", errors[0].hint)
        return were_removed

    def _restore(self, version: int, vips: set[str], served: Iterable[ServiceKey]) -> bool:
        written = self._written.get(version, set())
        outside = _of_version(self._outside, version)
        is_needed = bool(vips or written or outside)
        if version in self._written and not is_needed:
            return False
        addresses = outside | {key.address for key in served}
        chain = _find_chain(version, None, is_needed=is_needed, for_any_docker=bool(outside))
        if chain is None:  # after a flush, Docker makes it again when it restarts
            self._written[version] = written & addresses
            return False
        wanted = set(outside)
        if chain.is_isolating:
            wanted |= vips.union(written, chain.ours) & addresses
        chain.set_to(wanted)
        self._written[version] = wanted
        return any(address not in chain.ours for address in wanted & written)


def remove_rules(netns: str | None = None) -> bool:
    """Remove our rules; return whether there were any. Raises HostSetupError if iptables refuses."""
    removed = False
    for version in _FAMILIES:
        if chain := _find_chain(version, netns, is_needed=False):
            chain.set_to(())
            removed |= bool(chain.ours)
    return removed


def _of_version(addresses: Iterable[str], version: int) -> set[str]:
    return {address for address in addresses if family_of(address) == version}


def _rule(address: str) -> str:
    replies = f"-m conntrack --ctstate RELATED,ESTABLISHED --ctorigdst {address} --ctdir REPLY"
    return f"{replies} -m comment --comment {COMMENT} -j ACCEPT"


def _by_address(rules: Iterable[str]) -> dict[str, str]:
    return {
        canonical_address(rule.partition("--ctorigdst ")[2].split()[0].partition("/")[0]): rule
        for rule in rules
        if "--ctorigdst " in rule and f"--comment {COMMENT} " in rule
    }


def _find_chain(version: int, netns: str | None, *, is_needed: bool, for_any_docker: bool = False) -> _Chain | None:
    """The chain, in whichever variant of iptables Docker uses; None if there is none."""
    usual, *others = variants(version, netns)
    problem = ""
    for tool in (usual, *others):
        # Naming the table may create it. So that is done only with the host's own choice of iptables, and for a reason.
        may_name = tool is usual and (is_needed or _has_bridge())
        try:
            chains = tool.read(["filter"] if may_name else []).get("filter", {})
        except HostSetupError as error:
            if tool is usual:
                problem = error.reason
            continue
        if CHAIN in chains:
            return _Chain(tool, _by_address(chains[CHAIN]), _SINCE_28 not in chains)
    if is_needed and problem and _may_drop(usual, for_any_docker=for_any_docker):
        raise HostSetupError(STEP, f"Docker's rules cannot be read ({problem})", _UNREADABLE_HINT)
    return None


def _may_drop(tool: IPTables, *, for_any_docker: bool) -> bool:
    """Whether there are signs of Docker's rules, when iptables cannot show them."""
    nft, family = Nft(tool.netns), _FAMILIES[tool.version]
    if nft.has("chain", family, "filter", _SINCE_28):
        return for_any_docker
    if nft.has("chain", family, "filter", CHAIN):
        return True
    return family == "ip" and tool.program is not None and _has_bridge()


def _has_bridge() -> bool:
    return any(name == "docker0" for _, name in socket.if_nameindex())
