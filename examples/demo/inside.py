"""The half of the demo that runs where IPVS is, in namespaces of its own; each event is a line of JSON on standard output."""

import json
import os
import platform
import select
import signal
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

from demo import floating, load
from demo.processes import Channel, Children, now
from demo.relay import Relay
from demo.scenario import Scenario
from demo.stage import CLIENT, HOLDER, NAMES, SIZE, TICK_SECONDS, ClaimFailed, Stage
from demo.tasks import Containers, Tasks
from pyminuteman.api.client_errors import DaemonError
from pyminuteman.errors import MinutemanError
from pyminuteman.testing.processes import die_with_parent
from tests.support.cluster.cluster_namespaces import ClusterUnavailableError
from tests.support.cluster.daemon_cluster import DaemonCluster, DaemonEndedError
from tests.support.servers.docker_engine import DockerError, open_dockerd, why_no_dockerd

_UP_SECONDS: Final = 300.0
_CONTAINERS: Final = SIZE - 1
"""The node whose task is a container, where there can be one."""
_SETTINGS: Final = {
    "ipvs.managed": "198.18.0.0/15",
    "host.floating": floating.ADDRESS,
}
_POLICY: Final = f"""
[[policy.rule]]
vip_networks = ["198.18.0.0/15", "{floating.ADDRESS}/32"]
"""


def emit(event: str, **fields: Any) -> None:
    """Tell the outside."""
    line = json.dumps({"event": event, **fields}) + "\n"
    sys.stdout.write(line)
    sys.stdout.flush()


def _terminate(number: int, _: object) -> None:
    sys.exit(128 + number)


def play(
    seconds_per_step: float, rate: float, channel: str, *, stay: bool, pause: bool, keep_going: bool, in_guest: bool
) -> int:
    """Set up, play, clear up; returns the exit code.

    Args:
        seconds_per_step: As the option says.
        rate: Likewise.
        channel: To the web pages' server: a terminal's path, or the number of a descriptor.
        stay: Whether to go on until somebody ends it, once all is said.
        pause: Whether to wait for Enter after each change.
        keep_going: Whether to play on after a claim that does not hold.
        in_guest: Whether this is a guest kernel.
    """
    die_with_parent(os.getppid())
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, _terminate)
    emit("hello")
    stage = None
    reason = ""
    with ExitStack() as stack:
        try:
            terminal = int(channel) if channel.isdigit() else os.open(channel, os.O_RDWR | os.O_NOCTTY)
            stage, keyboard = _set_up(stack, rate, terminal, keep_going=keep_going, in_guest=in_guest)
            scenario = Scenario(stage, seconds_per_step, stays=stay, pause=partial(_pause, stage, keyboard) if pause else None)
            scenario.play()
        except ClaimFailed as error:
            reason = str(error)
        except (MinutemanError, ClusterUnavailableError, DaemonEndedError, OSError, EOFError) as error:
            reason = f"{type(error).__name__}: {error}"
        if stage is None or not stage.steps:
            emit("broken", reason=reason)
            return 1
        played = not reason
        reason = next((missed for step in stage.steps for missed in step.missed), "") if played else reason
        emit("summary", ok=not reason, reason=reason, **stage.summary())
        if stay and played:
            emit("place", text="all is said; it goes on until Ctrl-C")
            scenario.go_on()
    return 1 if reason else 0


def _pause(stage: Stage, keyboard: Channel) -> None:
    stage.note("paused: press Enter to go on")
    emit("paused")
    while not select.select([keyboard], [], [], 0)[0]:
        stage.play(TICK_SECONDS)
    keyboard.wait()


def _set_up(stack: ExitStack, rate: float, descriptor: int, *, keep_going: bool, in_guest: bool) -> tuple[Stage, Channel]:
    """Five nodes that see each other, with only the floating address to serve yet.

    With them comes a channel with a message for each Enter.
    """
    began = now()
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="demo-")))
    sockets = {name: directory / name / "api.sock" for name in NAMES}

    def relay(parent: Channel) -> None:
        Relay(descriptor, sockets, on_enter=parent.send).run()

    children = stack.enter_context(Children())
    client = children.fork("client", partial(load.generate, rate=rate))
    outside = children.fork("outside", partial(load.generate, rate=floating.RATE, target=floating.VIP))
    page = children.fork("page", relay)
    cluster = stack.enter_context(DaemonCluster(SIZE + floating.HOSTS, directory, settings=_SETTINGS))
    tasks = stack.enter_context(Tasks(_containers(stack, cluster, in_guest=in_guest)))
    client.channel.send(netns=cluster.netns(CLIENT))
    lan = floating.Floating(cluster, SIZE)
    outside.channel.send(netns=cluster.netns(lan.client_host))
    lan.prepare(tasks)
    cluster.say(CLIENT, lan.document)
    emit("place", text=f"starting {SIZE} daemons")
    cluster.start(range(SIZE))
    for node in range(SIZE):
        cluster.wait_until(partial(_is_up, cluster, node), f"{NAMES[node]} sees all", _UP_SECONDS)
    emit("place", text=f"they see each other; giving the floating address to {NAMES[HOLDER]}")
    lan.move_to(HOLDER)
    stage = stack.enter_context(Stage(cluster, client, outside, tasks, emit, keep_going=keep_going))
    emit("ready", seconds=round(now() - began, 2), kernel=platform.release(), nodes=SIZE, rate=rate)
    return stage, page.channel


def _containers(stack: ExitStack, cluster: DaemonCluster, *, in_guest: bool) -> Containers | None:
    """On one node, if an engine runs there."""
    name = NAMES[_CONTAINERS]
    reason = "a guest kernel takes a quarter of a minute to start one" if in_guest else why_no_dockerd()
    if reason is None:
        try:
            engine = stack.enter_context(open_dockerd(cluster.netns(_CONTAINERS)))
        except DockerError as error:
            reason = str(error).partition(":")[0]
    if reason is not None:
        emit("place", text=f"all tasks are processes, and none is a container: {reason}")
        return None
    emit("place", text=f"the task of {name} is a container, of a Docker that is the demo's own")
    config = cluster.directory(_CONTAINERS) / "config.toml"
    files = f"file:{cluster.directory(_CONTAINERS) / 'vips.toml'}"
    # It keeps its name, for that is whom the VIP belongs to.
    config.write_text(config.read_text().replace(files, f"docker:unix:{engine.socket}") + _POLICY)
    return Containers(engine, name)


def _is_up(cluster: DaemonCluster, node: int) -> bool:
    """Whether a node sees all others, and has heard what they say."""
    try:
        status = cluster.ask(node, "/v1/status")
    except DaemonError:  # not yet
        return False
    return bool(status["members"]["alive"] == SIZE and status["store"]["ready"])
