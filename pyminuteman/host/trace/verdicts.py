"""Says at which step a connection was lost.

The first packet is followed through each namespace on its way, and then the reply is followed back. What was seen of the
packets decides where the connection was lost. Only then are the rules and settings of that place asked why.
"""

import errno
import os
from collections.abc import Mapping, Sequence
from enum import StrEnum
from ipaddress import ip_address
from shlex import quote
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint
from pyminuteman.host.announcing.announcements import DEVICE
from pyminuteman.host.trace import advice
from pyminuteman.host.trace.attempts import Attempt
from pyminuteman.host.trace.legs import LOOPBACK, End, Legs, legs
from pyminuteman.host.trace.rules import Packet
from pyminuteman.host.trace.station import Station
from pyminuteman.ipvs import Destination, ForwardingMethod

_HEADER_BYTES: Final = {4: 40, 6: 60}
"""IP and TCP headers without options: the MTU less this is the largest segment (RFC 6691)."""
_UDP: Final = (
    "UDP has no handshake, and most servers ignore a datagram that they do not understand, so this does not show whether the "
    "backend got it"
)
_ROUTED: Final = frozenset({ForwardingMethod.ROUTE, ForwardingMethod.TUNNEL})


class Step(StrEnum):
    """Where a connection can be lost."""

    ROUTE = "route"
    ADDRESS = "address"
    FIREWALL = "firewall"
    IPVS = "ipvs"
    MASQUERADING = "masquerading"
    BACKEND = "backend"
    WAY_BACK = "way back"


class Verdict(NamedTuple):
    """What became of a connection. ``step`` is None unless it was lost, and ``owner`` is empty unless a rule dropped it."""

    step: Step | None
    what: str
    fix: str = ""
    owner: str = ""
    has_bypassed_ipvs: bool = False
    """Whether it was answered although IPVS, which has its service, did not balance it."""
    fix_needs_daemon: bool = False


def judge(attempt: Attempt, rows: Mapping[Endpoint, Destination] | None, *, backend_answers: bool) -> Verdict:
    """Judge an attempt.

    Args:
        attempt: A connection that has been made.
        rows: The VIP's backends in IPVS; None if IPVS has no such service.
        backend_answers: Whether the chosen backend has answered the balancing host's own connection.
    """
    if attempt.balancer is not None and rows is None:
        answered = "" if attempt.error else ", and something else answered"
        what = f"IPVS has no service {attempt.protocol}://{attempt.target}{answered}"
        return Verdict(Step.IPVS, what, "minuteman vips list  # shows which VIPs exist", fix_needs_daemon=True)
    verdict = _Judge(attempt, rows or {}, backend_answers=backend_answers).verdict()
    if attempt.rescuer:
        return verdict._replace(what=f"{verdict.what}; the second chance then took it to {attempt.rescuer}")
    return verdict


class _Judge:
    def __init__(self, attempt: Attempt, rows: Mapping[Endpoint, Destination], *, backend_answers: bool) -> None:
        self.attempt, self.rows, self.backend_answers = attempt, rows, backend_answers
        self.server = attempt.backend or attempt.target
        self.is_server_routed = self.server in rows and rows[self.server].forward in _ROUTED
        self.is_routed = self.is_server_routed and attempt.backend is not None
        self.is_silent = attempt.error == errno.ETIMEDOUT

    def verdict(self) -> Verdict:
        attempt = self.attempt
        if not attempt.error:
            return self._answered()
        way: list[Station] = []
        for station in attempt.way:
            if way and not attempt.requests(station, leaving=False):
                if station is attempt.balancer and attempt.backend is None:
                    return self._no_route(f"the packet left {way[0].name}, but did not reach {station.name}")
                if station is not attempt.balancer:
                    break  # the way to the server does not lead through this host
            way.append(station)
            if station is attempt.balancer and attempt.backend is None:
                return self._not_balanced(station)
            if station.device_to(self._next(station).address) == LOOPBACK:
                return self._local_server(station, way)
            if not attempt.requests(station, leaving=True) and (verdict := self._not_sent(station)):
                return verdict
        return self._after_sending(way)

    def _after_sending(self, way: Sequence[Station]) -> Verdict:
        replies = self.attempt.replies(way[-1], leaving=False)
        if self._is_own_routed_client(way[-1]):
            what = (
                f"IPVS sent it to {self.server} by route or tunnel. The reply has the VIP as its source, "
                "and cannot reach a host that has the VIP itself, or its containers"
            )
            return Verdict(
                None, what, "try it from a machine that runs no node. If it hangs there too, the backend may lack the VIP"
            )
        if not replies or replies[0].is_reset:
            return self._unanswered(way[-1], is_refused=bool(replies))
        return self._way_back(way)

    def _is_own_routed_client(self, station: Station) -> bool:
        """The server answers itself if the VIP is the source. Any other reply is a martian here (__fib_validate_source)."""
        attempt = self.attempt
        if not self.is_routed or not self.is_silent:
            return False
        if station.device_to(attempt.target.address) != LOOPBACK:
            return False
        if station is attempt.way[0]:
            return True
        return bool(attempt.replies(station, leaving=False)) and not attempt.replies(station, leaving=True)

    def _next(self, station: Station) -> Endpoint:
        """Where the packet is addressed to when it leaves a station."""
        return self.attempt.target if self._is_before_ipvs(station) else self.server

    def _is_before_ipvs(self, station: Station) -> bool:
        way = self.attempt.way
        return station is way[0] and self.attempt.balancer is way[-1] is not station

    def _legs(self, station: Station, server: Endpoint | None = None) -> Legs:
        attempt = self.attempt
        server = server or self._next(station)
        arrived = attempt.requests(station, leaving=False)
        client = End(attempt.client, LOOPBACK)
        if station is not attempt.way[0] and arrived:
            client = End(arrived[-1].source, arrived[-1].device)  # the last is the bridge, and the first is its port
        vip = attempt.target if station is attempt.balancer else None
        return legs(attempt.protocol, client, End(server, station.device_to(server.address)), vip)

    def _dropped(self, station: Station, packets: Sequence[Packet], *, only_proved: bool = False) -> Verdict | None:
        drop, is_proved = station.suspect(packets, is_refused=self.attempt.error == errno.ECONNREFUSED)
        if drop is None or (only_proved and not is_proved):
            return None
        # The fix opens the rest of the way too, so that one line is enough.
        some_backend = next(iter(self.rows), None) if station is self.attempt.balancer and not self.attempt.backend else None
        whole = [packet for leg in self._legs(station, some_backend) for packet in leg]
        later = station.certain_drops(whole[whole.index(drop.packet) if drop.packet in whole else 0 :])
        lines = dict.fromkeys(station.command(advice.remedy(event, event.packet.target.address)) for event in (drop, *later))
        verb = f"{'' if is_proved else 'probably '}{'rejects' if drop.rule.action == 'reject' else 'drops'}"
        what = (
            f"the firewall of {station.name} {verb} the {'reply' if drop.packet.is_reply else 'packet'}: {advice.culprit(drop)}"
        )
        return Verdict(Step.WAY_BACK if drop.packet.is_reply else Step.FIREWALL, what, " && ".join(lines), advice.owner(drop))

    def _answered(self) -> Verdict:
        attempt, station = self.attempt, self.attempt.balancer
        if station is None:
            return Verdict(None, "it was answered")
        if attempt.backend is None:
            what = "it was answered, but IPVS did not balance it: a published port or another NAT rule took it first"
            return Verdict(Step.IPVS, what, "minuteman doctor --fix", has_bypassed_ipvs=True)
        sent, replies = attempt.requests(station, leaving=True), attempt.replies(station, leaving=False)
        if sent and replies and (link := station.link(sent[0].device)):
            size = min(sent[0].mss, replies[0].mss) + _HEADER_BYTES[station.version]
            if size > link.mtu:
                what = (
                    "it was answered, but large answers may hang: "
                    f"the backend will send {size} bytes, and {sent[0].device} has an MTU of {link.mtu}"
                )
                return Verdict(None, what, "give the backend and this host the same MTU")
        return Verdict(None, "it was answered")

    def _no_route(self, what: str) -> Verdict:
        """The client's namespace does not send the packet to this host."""
        client, host = self.attempt.way[0], self.attempt.way[-1]
        gateways = [own.ip for _, own in host.networks for _, theirs in client.networks if own.ip in theirs.network]
        if not gateways:
            return Verdict(Step.ROUTE, what, f"connect {client.name} to a network of {host.name}")
        return Verdict(Step.ROUTE, what, client.command(f"ip route replace {self.attempt.target.address} via {gateways[0]}"))

    def _not_balanced(self, station: Station) -> Verdict:
        vip = self.attempt.target.address
        is_own = station.device_to(vip) == LOOPBACK
        # IPVS takes a local client's packet for any address that has a route, and others' only for its own addresses.
        if not is_own and (station is not self.attempt.way[0] or station.route_to(vip) is None):
            return self._no_address(station)
        packets = self._legs(station).to_ipvs
        if verdict := self._dropped(station, packets, only_proved=True):
            return verdict
        if not any(row.weight for row in self.rows.values()):
            what = "every backend has weight 0 in IPVS" if self.rows else "IPVS has no backend for this VIP"
            return Verdict(Step.IPVS, what, "minuteman backends --out  # shows why", fix_needs_daemon=True)
        if verdict := self._wrong_device(station) or self._dropped(station, packets):
            return verdict
        what = "IPVS chose no backend: a NAT rule took the packet first, or the backends have reached their connection limits"
        return Verdict(Step.IPVS, what, "minuteman doctor")

    def _no_address(self, station: Station) -> Verdict:
        vip = self.attempt.target.address
        what = f"{vip} is not an address of {station.name}"
        is_on_lan = any(ip_address(vip) in own.network for _, own in station.networks)
        if is_on_lan or not station.link(DEVICE):  # this host would answer ARP for an address that another machine holds
            fix = (
                "if a program such as keepalived moves the address, do not add it here, but use the host that has it. "
                "Otherwise start the daemon, or see host.announce"
            )
            return Verdict(Step.ADDRESS, what, fix)
        flags = " nodad preferred_lft 0" if ":" in vip else ""
        line = f"ip address add {vip}/{ip_address(vip).max_prefixlen} dev {DEVICE}{flags}"
        return Verdict(Step.ADDRESS, what, station.command(line))

    def _wrong_device(self, station: Station) -> Verdict | None:
        """The way back to the client is not the way that its packet came."""
        arrived = self.attempt.requests(station, leaving=False)
        if station is self.attempt.way[0] or not arrived:
            return None
        client, device = arrived[-1].source.address, arrived[-1].device
        if station.device_to(client) in {request.device for request in arrived}:
            return None
        what = f"{station.name} has no route back to {client} through {device}"
        return Verdict(Step.WAY_BACK, what, station.command(f"ip route replace {client} dev {device}"))

    def _not_forwarded(self, station: Station, step: Step) -> Verdict | None:
        if station is self.attempt.way[0] or station.setting(station.forwarding_setting) != "0":
            return None
        what = f"{station.name} does not forward packets ({station.forwarding_setting} is 0)"
        return Verdict(step, what, station.command(f"sysctl -w {station.forwarding_setting}=1"))

    def _not_sent(self, station: Station) -> Verdict | None:  # noqa: PLR0911 - one for each cause
        """Explain why the packet was not seen to leave; None if it has left in a form that we cannot see."""
        attempt, address = self.attempt, self._next(station).address
        if station.route_to(address) is None:
            what = f"{station.name} has no route to {address}"
            if self._is_before_ipvs(station):
                return self._no_route(what)
            return Verdict(
                Step.ROUTE, what, f"add a route to {address}, or give the backend an address that this host can reach"
            )
        if station is not attempt.balancer and (verdict := self._not_forwarded(station, Step.ROUTE)):
            return verdict
        if station not in attempt.passed:
            is_explained = self.is_routed or not self.is_silent
            if verdict := self._dropped(station, self._legs(station).to_server, only_proved=is_explained):
                return verdict
        if self.is_routed or attempt.error == errno.ECONNREFUSED or len(attempt.ports) > 1:
            return None
        what = (
            f"{station.name} could not send the packet to {address}: "
            f"the next machine on {station.device_to(address)} does not answer"
        )
        if self._is_before_ipvs(station):
            return self._no_route(what)
        return Verdict(Step.BACKEND, what, "start the backend's host, or repair the network to it")

    def _local_server(self, station: Station, way: Sequence[Station]) -> Verdict:
        _, to_server, back = self._legs(station)
        if verdict := self._dropped(station, to_server, only_proved=True):
            return verdict
        replies = self.attempt.replies(station, leaving=True)
        if self.is_silent and not any(reply.is_reset for reply in replies):
            # IPVS balances a local client without the address, but cannot hand it the reply of a local server.
            if station is self.attempt.balancer and station.device_to(self.attempt.target.address) != LOOPBACK:
                return self._no_address(station)
            if replies:
                return self._way_back(way)
            if self.attempt.protocol == "tcp" and (verdict := self._dropped(station, [*to_server, *back])):
                return verdict
        return self._unanswered(station, is_refused=bool(replies))

    def _unanswered(self, station: Station, *, is_refused: bool) -> Verdict:
        attempt, server = self.attempt, self.server
        if is_refused or attempt.error == errno.ECONNREFUSED:
            what = f"{server} refused it: nothing listens there, or the backend's firewall rejects it"
            fix = f"start the server at {server}, or open its port"
            if self.is_server_routed and not self.is_routed:
                fix += ". A routed server that listens only on the VIP needs neither"
            return Verdict(Step.BACKEND, what, fix)
        if not self.is_silent:
            what = f"the network or the backend's firewall reported an error for {server}: {os.strerror(attempt.error)}"
            return Verdict(Step.BACKEND, what, "start the backend's host, or open its port")
        sent = attempt.requests(station, leaving=True)
        if self.is_routed and attempt.protocol == "tcp":
            what = f"IPVS sent it to {server} by route or tunnel, and no reply reached the client"
            return Verdict(
                Step.BACKEND, what, f"give the backend the address {attempt.target.address}, and a route to the client"
            )
        if verdict := self._not_masqueraded(station):
            return verdict
        if attempt.protocol == "udp":
            return Verdict(None, f"the datagram was sent to {server}, and neither a reply nor an error came. {_UDP}")
        source = sent[0].source.address if sent else attempt.client.address
        what = f"the packet was sent to {server} from {source}, and no reply came"
        return Verdict(Step.BACKEND, what, f"let {source} reach {server} in the backend's firewall, and check its route back")

    def _not_masqueraded(self, station: Station) -> Verdict | None:
        """A source that is not the host's is the cause if it is the VIP, or if the backend does answer the host."""
        sent, route = self.attempt.requests(station, leaving=True), station.route_to(self.server.address)
        if station is not self.attempt.balancer or self.is_routed or not sent or route is None:
            return None
        source = sent[0].source.address
        if source != self.attempt.client.address or source == route.source:
            return None
        if source != self.attempt.target.address and not self.backend_answers:
            return None
        what = f"the packet left for {self.server} with the source {source}, so the reply does not come back through IPVS"
        if station.setting("net.ipv4.vs.conntrack") == "0":
            what += " (net.ipv4.vs.conntrack is 0)"
        vip = self.attempt.target.address
        if station.announces(vip):
            where = f" --netns {quote(station.netns)}" if station.netns else ""
            return Verdict(Step.MASQUERADING, what, f'minuteman doctor --fix{where}  # host.masquerade must not be "none"')
        # Set-up leaves addresses alone that are not on our device.
        tool = next((table.tool for table in station.tables if table.tool != "nft"), "ip6tables" if ":" in vip else "iptables")
        rule = f"{tool} -t nat -A POSTROUTING -m ipvs --vaddr {vip} --vdir ORIGINAL --vmethod MASQ -j MASQUERADE"
        return Verdict(Step.MASQUERADING, what, " && ".join(map(station.command, ("sysctl -w net.ipv4.vs.conntrack=1", rule))))

    def _way_back(self, way: Sequence[Station]) -> Verdict:
        attempt = self.attempt
        for station in reversed(way):
            passed_on = attempt.replies(station, leaving=True)
            is_past_ipvs = passed_on and passed_on[0].source != attempt.target  # a bridge has passed it on
            if is_past_ipvs and (verdict := self._not_masqueraded(station)):
                return verdict
            if station is way[0] or not passed_on:
                break
        back = self._legs(station).back
        return (
            self._not_forwarded(station, Step.WAY_BACK)
            or self._wrong_device(station)
            or self._dropped(station, back, only_proved=True)
            or self._no_hairpin(station)
            or self._dropped(station, back)
            or self._strict_reverse_path(station)
            or Verdict(
                Step.WAY_BACK, f"the reply was last seen in {station.name}, and no rule explains its loss", "minuteman doctor"
            )
        )

    def _no_hairpin(self, station: Station) -> Verdict | None:
        """A bridge sends no frame back through the port that it came from (should_deliver in net/bridge/br_forward.c)."""
        arrived = self.attempt.requests(station, leaving=False)
        if self.server.address != self.attempt.client.address or len({request.device for request in arrived}) <= 1:
            return None
        what = "the client was balanced to itself, and its bridge does not send the reply back through the same port"
        return Verdict(Step.WAY_BACK, what, station.command(f"ip link set {arrived[0].device} type bridge_slave hairpin on"))

    def _strict_reverse_path(self, station: Station) -> Verdict | None:
        replies = self.attempt.replies(station, leaving=False)
        if not replies or ":" in self.server.address or replies[-1].device == station.device_to(replies[-1].source.address):
            return None
        what = (
            f"the reply came in on {replies[-1].device}, but the route to the backend uses another device, so a strict "
            "rp_filter drops it"
        )
        return Verdict(Step.WAY_BACK, what, station.command("sysctl -w net.ipv4.conf.all.rp_filter=2"))
