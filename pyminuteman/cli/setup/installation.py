"""The steps that ``init`` and ``join`` share: write a node's files, start it, and wait for it.

The configuration is written after the key, and all later steps follow from it. So a run that was interrupted is finished by the
next one, and a run on a finished host changes nothing.
"""

import time
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from pyminuteman._system.local_addresses import is_loopback
from pyminuteman.addresses import WILDCARDS, Endpoint
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonError
from pyminuteman.api.schema import Status
from pyminuteman.cli.config_options import CONFIG, load
from pyminuteman.cli.exit_codes import Stopped
from pyminuteman.cli.setup import floating, machine, texts
from pyminuteman.cli.setup.outcome import Outcome, say
from pyminuteman.config.document import read_config
from pyminuteman.config.settings import Configuration
from pyminuteman.dns_server.resolv_conf import read_resolv_conf
from pyminuteman.doctor.reach import check_dns_port, probe_tcp
from pyminuteman.errors import ConfigurationError
from pyminuteman.host.announcing.places import ADDRESS_STEP, DEVICE_STEP
from pyminuteman.host.findings import Severity
from pyminuteman.host.interfaces.survey import global_addresses
from pyminuteman.membership.security.key_file import load_key_file, save_key_file
from pyminuteman.membership.security.keys import Key
from pyminuteman.node.token import Token, shared_settings
from pyminuteman.parsing.fields import Invalid, place_text

_HOST_DNS: Final = "127.0.0.153"
"""For a host without containers. systemd-resolved has 127.0.0.53 and 127.0.0.54, and other resolvers 127.0.0.1."""
_DNS_PORT: Final = 53
_CONTACTS_MAX: Final = 5
_POLL_SECONDS: Final = 0.3
_REPAIR_SECONDS: Final = 10.0
"""How long a daemon gets to repair a step of the host's set-up, which may have met another program's lock."""
_NEEDED_STEPS: Final = frozenset({"ipvs", "sysctl net.ipv4.vs.conntrack", DEVICE_STEP, ADDRESS_STEP, "firewall"})
"""The steps of the daemon's set-up without which VIPs do not work. The others only make them work better."""
_CONNECT_SECONDS: Final = 4.0
"""Long enough for two lost SYNs, which TCP repeats after 1 s and 3 s (RFC 6298)."""
_now: Final = time.monotonic  # noqa: TID251 - this module waits


def key_path(path: Path) -> Path:
    """The key file that belongs beside a new configuration."""
    return path.absolute().with_name("cluster.key")


def existing(path: Path) -> Configuration | None:
    """The configuration that this host has already, if any.

    Raises:
        ConfigurationError: It is invalid.
        Stopped: There is only a part of one.
    """
    if path.exists() or path.is_symlink():
        return load(path, {})
    if parts := sorted(path.with_name("conf.d").glob("*.toml")):
        raise Stopped(f"{parts[0]} belongs to an earlier set-up. Move it away, or write {path} by hand; nothing was changed")
    return None


def has_docker(config: Configuration) -> bool:
    """Whether containers are one of its sources."""
    return any(source.kind == "docker" for source in config.sources)


def write_node(
    path: Path, keys: Sequence[Key], settings: Mapping[str, Any], outcome: Outcome, *, docker: bool
) -> Configuration:
    """Write the key, unless there is one, and a configuration with these settings and those of this host.

    Raises:
        ConfigurationError: The settings do not fit this host. Nothing was changed.
    """
    vips = path.absolute().with_name("vips.d")
    sources = [{"name": "files", "place": f"file:{vips}"}, *([{"name": "docker", "place": "docker:"}] if docker else [])]
    text = texts.configuration(
        {**settings, "cluster.key_file": str(key_path(path)), **_names(docker=docker), "source": sources}
    )
    try:
        read_config(tomllib.loads(text))
    except Invalid as error:
        raise ConfigurationError(None, place_text(error.place), f"{error.reason}; nothing was changed") from None
    outcome.changed = True
    machine.make_directory(vips)
    if not key_path(path).exists():
        save_key_file(key_path(path), keys, overwrite=False)
    machine.give_to_daemon(key_path(path))
    machine.create(path, text)
    say(f"Wrote {path}. The cluster's key is in {key_path(path)}.")
    return load(path, {})


def _names(*, docker: bool) -> dict[str, Any]:
    """The settings of the DNS server, if anything on this host would ask it."""
    if not docker:
        return {"names.dns_bind": _HOST_DNS} if machine.has_resolved() and _may_serve_dns(_HOST_DNS) else {}
    # Containers of every bridge network reach the gateway of the default one, which is the same on nearly all hosts.
    gateway = next((assigned.address for assigned in global_addresses() if assigned.device == "docker0"), None)
    if gateway is None:
        raise Stopped(
            "Docker has no docker0 bridge, which containers need to look up the names of VIPs. Start Docker, and run this again"
        )
    return {"names.dns_bind": gateway, "names.forward": True} if _may_serve_dns(gateway) else {}


def _may_serve_dns(address: str) -> bool:
    """Whether no other program has the port. If one has, say what to do."""
    server = Endpoint(address, _DNS_PORT)
    is_taken = check_dns_port(server).severity is Severity.INFO
    if is_taken:
        say(*texts.dns_port_taken(server))
    return not is_taken


def start(path: Path, config: Configuration, outcome: Outcome) -> bool:
    """Start the service, with the rights and sysctls that it needs. Return False if the user has to start the daemon."""
    # Whoever wrote another configuration has their own drop-ins and sysctls.
    is_ours = path.read_text(encoding="utf-8").startswith(texts.HEADER)
    if is_ours:
        floating.prepare(config, outcome)
    else:
        floating.report_left_to_do(config, path, outcome)
    if machine.is_container():
        say("Now start the daemon's container, as in: docker compose -p minuteman -f examples/docker/daemon.yaml up -d")
        return False
    if not machine.has_systemd() or path.absolute() != CONFIG:
        reason = "systemd's unit reads another file" if machine.has_systemd() else "this host does not run systemd"
        say(
            f"The daemon was not started, because {reason}. Start it as root, and at every boot, with:",
            "",
            f"    minuteman run --config {path.absolute()}",
        )
        return False
    if is_ours:
        _enable_drop_ins(config, outcome)
        outcome.changed = outcome.changed or not machine.is_service_up()
        machine.systemd("systemctl", "enable", "--now", "minuteman")
        if config.names.dns_bind is not None:
            _report_names_on_host()
    else:
        say(*_left_to_do(path, config))
    return True


def _drop_ins(config: Configuration) -> dict[str, str]:
    return texts.drop_ins(
        engine_group=machine.engine_group() if has_docker(config) and machine.ENGINE_SOCKET.exists() else "",
        has_legacy_iptables=machine.has_only_legacy_iptables(),
        has_floating=bool(config.host.floating),
    )


def _left_to_do(path: Path, config: Configuration) -> Iterator[str]:
    """What this command would have done for a configuration of its own."""
    yield f"This command did not write {path}, so it has installed no drop-in, and has not started or restarted the service."
    for name, text in _drop_ins(config).items():
        if not (machine.DROP_INS / name).exists():
            yield f"Unless one of your own drop-ins has these lines, write them into {machine.DROP_INS / name}:"
            yield from (f"    {line}" for line in text.splitlines()[1:])
    yield "To apply a change, type: systemctl daemon-reload && systemctl restart minuteman"


def _enable_drop_ins(config: Configuration, outcome: Outcome) -> None:
    is_legacy = machine.has_only_legacy_iptables()
    files = _drop_ins(config)
    if config.names.dns_bind is not None and machine.why_resolved_is_left_alone() is None:
        files[machine.RESOLVED_DROP_IN.name] = texts.resolved_drop_in(config.names.dns_bind, config.names.zone)
    if is_legacy and machine.create(machine.IPTABLES_LOCK, texts.IPTABLES_LOCK):
        outcome.changed = True
        machine.systemd("systemd-tmpfiles", "--create", str(machine.IPTABLES_LOCK))
    if written := [name for name, text in files.items() if machine.create(machine.DROP_INS / name, text)]:
        outcome.changed = True
        say(f"Enabled the drop-ins {', '.join(written)} in {machine.DROP_INS}.")
        machine.systemd("systemctl", "daemon-reload")
        machine.systemd("systemctl", "try-restart", "minuteman")  # an earlier run may have started it without them


def _report_names_on_host() -> None:
    """The unit starts even if systemd-resolved cannot be told, so look at what has come of it."""
    if machine.resolved_servers(texts.DNS_DEVICE):
        say("This host's own programs find VIPs by name, through systemd-resolved.")
    else:
        reason = (
            machine.why_resolved_is_left_alone()
            or f"a command of {machine.RESOLVED_DROP_IN} failed; see 'journalctl -u minuteman'"
        )
        say(f"This host's own programs do not find VIPs by name, because {reason}.")


def wait(config: Configuration, seconds: float, outcome: Outcome, *, members: int) -> None:
    """Wait until the daemon balances and hears this many members, itself included. Report its problems.

    Raises:
        Stopped: That did not happen in time.
    """
    if config.api.socket is None:
        return

    def has_joined(status: Status) -> bool:
        return status.state != "waiting" and status.members.alive >= members

    status = _status_when(has_joined, config.api.socket, seconds)
    if status is None:
        raise Stopped(f"the daemon did not answer within {seconds:g} s; see 'journalctl -u minuteman'")
    if not has_joined(status):
        outcome.problems += [problem.text for problem in status.problems]
        problems = [f"Problem: {problem.text}" for problem in status.problems]
        raise Stopped("\n".join([f"the daemon runs, but has not joined within {seconds:g} s. It keeps trying.", *problems]))
    if _failed_steps(status):
        status = _status_when(lambda later: not _failed_steps(later), config.api.socket, _REPAIR_SECONDS) or status
    outcome.running = True
    say(f"{status.node.name} runs at {status.node.endpoint}. Members alive: {status.members.alive}.")
    for problem in status.problems:
        outcome.problem(problem.text)
    outcome.failures += _failed_steps(status)


def _status_when(is_done: Callable[[Status], bool], socket: Path, seconds: float) -> Status | None:
    """The first status that is done, or else the last one within that time."""
    deadline, status = _now() + seconds, None
    while True:
        with suppress(DaemonError), DaemonClient(socket) as client:
            status = client.status()
        if (status is not None and is_done(status)) or _now() > deadline:
            return status
        time.sleep(_POLL_SECONDS)


def _failed_steps(status: Status) -> list[str]:
    return [f"{step.step}: {step.reason}" for step in status.host if not step.ok and step.step in _NEEDED_STEPS]


def require_tcp(config: Configuration, outcome: Outcome) -> None:
    """Connect to a few other members, and print those that fail. A small cluster forms over UDP alone, and breaks as it grows.

    Raises:
        Stopped: All of them fail.
    """
    others = [member for member in _live_members(config) if not member["me"]][:_CONTACTS_MAX]
    problems = []
    for member in others:
        endpoint = Endpoint.parse(member["endpoint"])
        reached = probe_tcp(endpoint, _CONNECT_SECONDS)
        if reached.seconds is None:
            problems.append(
                f"{member['name']} at {endpoint} is unreachable over TCP ({reached.reason}). "
                f"Allow TCP port {endpoint.port} between the hosts, both ways."
            )
    if problems and len(problems) == len(others):
        text = "the node has joined over UDP, but may miss VIPs without TCP. Open the port, and run this again to test it."
        outcome.problems += problems
        raise Stopped("\n".join([text, *(f"Problem: {problem}" for problem in problems)]))
    for problem in problems:
        outcome.problem(problem)


def _live_members(config: Configuration) -> list[dict[str, Any]]:
    """The members that the daemon hears, itself included; none if it does not answer."""
    if config.api.socket is not None:
        with suppress(DaemonError), DaemonClient(config.api.socket) as client:
            return [member for member in client.get("/v1/members")["members"] if member["status"] == "alive"]
    return []


def token_of(config: Configuration) -> Token:
    """The token of this node's cluster. Its contacts are the live members, or else those of the configuration.

    Raises:
        Stopped: The cluster has no key, or no address of a member is known.
    """
    if config.cluster.key_file is None:
        raise Stopped("this cluster has no key, and so no token; see 'minuteman keys generate'")
    contacts = [member["endpoint"] for member in _live_members(config)]
    own = config.node.advertise or config.node.bind
    contacts = contacts or [*([] if own.address in WILDCARDS else [str(own)]), *map(str, config.cluster.contacts)]
    usable = [contact for contact in dict.fromkeys(contacts) if not is_loopback(contact.rpartition(":")[0].strip("[]"))]
    if not usable:
        raise Stopped("no address is known at which other hosts reach this node; start the daemon, or set node.bind")
    keys = tuple(load_key_file(config.cluster.key_file))
    return Token(keys, tuple(usable[:_CONTACTS_MAX]), shared_settings(config), has_docker(config))


def advise(path: Path, config: Configuration) -> None:
    """Say how to make the first VIP."""
    server, vips = config.names.dns_bind, path.absolute().with_name("vips.d")
    if has_docker(config):
        # A container's resolver can ask no other port.
        address = server.address if server is not None and server.port == _DNS_PORT else None
        say("", *texts.container_advice(address, read_resolv_conf().search))
    elif not config.host.floating:
        say("", f"To make a VIP, put a file into {vips}; see 'man minuteman.toml' or the tutorial.")
    if config.host.floating:
        say("", *texts.floating_advice(config.host.floating[0], str(vips)))
    say("", "'minuteman status' shows what does not work, and 'minuteman backends' shows the VIPs.")
