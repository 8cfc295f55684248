"""``minuteman members run``: the node, its signals and its output."""

import gc
import json
import logging
import os
import select
import signal
import stat
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any, Final

import trio

from pyminuteman._util.nurseries import bare_errors
from pyminuteman.addresses import Contact, Endpoint
from pyminuteman.cli import exit_codes
from pyminuteman.cli.terminal import clean, err
from pyminuteman.errors import ConfigurationError, MinutemanError
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.driver.opening import open_membership
from pyminuteman.membership.driver.trio_driver import Membership
from pyminuteman.membership.effects import (
    Conflict,
    LocalStall,
    MemberDown,
    MemberLeft,
    MemberSuspect,
    MemberUnheard,
    MemberUp,
    MemberUpdated,
    Notification,
    PartitionSuspected,
)
from pyminuteman.membership.errors import InsecureError, KeyringError
from pyminuteman.membership.records import Record
from pyminuteman.membership.security.key_file import load_key_entries, revoked_in
from pyminuteman.membership.security.keyring import Keyring, load_key_file

_EVENTS: Final[dict[type[Any], str]] = {
    MemberUp: "up",
    MemberSuspect: "suspect",
    MemberUnheard: "unheard",
    MemberDown: "down",
    MemberLeft: "left",
    MemberUpdated: "updated",
    Conflict: "conflict",
}


_MIN_REPORTED_STALL_SECONDS: Final = 1.0
"""Shorter stalls are normal on a busy machine and only counted in metrics."""


class LineWriter:
    """Writes lines to a descriptor without blocking the event loop on a slow reader."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._lock = trio.Lock()
        kind = os.fstat(descriptor).st_mode
        self._is_pipe = stat.S_ISFIFO(kind)
        # epoll rejects regular files.
        self._waits = self._is_pipe or stat.S_ISSOCK(kind) or os.isatty(descriptor)

    async def write(self, line: str) -> None:
        """Write the text and a newline, uninterrupted; raise :class:`BrokenPipeError` if the reader has gone."""
        rest = memoryview(f"{line}\n".encode(errors="backslashreplace"))
        async with self._lock:
            while rest:
                if self._waits:
                    await trio.lowlevel.wait_writable(self._descriptor)
                # A writable pipe takes PIPE_BUF bytes without blocking.
                # O_NONBLOCK would affect others who share the descriptor.
                rest = rest[os.write(self._descriptor, rest[: select.PIPE_BUF]) :]

    async def wait_reader_closed(self) -> None:
        """Return when the reader of a pipe has gone; for other outputs, never."""
        if not self._is_pipe:
            await trio.sleep_forever()
        await trio.lowlevel.wait_readable(self._descriptor)  # a pipe's write end becomes readable only on error


class _StderrHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        err(f"minuteman: {self.format(record)}")


@dataclass
class NodeProgram:
    """One node as a process. Fields are the options of the command."""

    name: str
    bind: Endpoint
    advertise: Endpoint | None = None
    dual_stack: bool = False
    contacts: tuple[Contact, ...] = ()
    key_file: Path | None = None
    cluster: str = "minuteman"
    insecure: bool = False
    state_dir: Path | None = None
    profile: str = "lan"
    tags: dict[str, str] = field(default_factory=dict)
    addresses: tuple[str, ...] = ()
    as_json: bool = False
    realtime: bool = False
    keyring: Keyring | None = field(default=None, init=False)

    async def run(self) -> int:
        """Run until a signal stops the node; return the exit code.

        Raises:
            MinutemanError: The node could not be started.
            OSError: Likewise.
        """
        logging.getLogger("pyminuteman.membership").addHandler(_StderrHandler())
        gc.freeze()  # saves collections 10 ms of scanning imported objects
        try:
            with bare_errors():
                return await self._run()
        except InsecureError:
            reason = f"{self.bind} can be reached by others: use --key-file, or --insecure to allow it"
            raise ConfigurationError(None, "--bind", reason) from None

    async def _run(self) -> int:
        writer = LineWriter(sys.stdout.fileno())
        stop = trio.Event()
        # One pending request is enough: the state is read when it is printed.
        request_state, state_requests = trio.open_memory_channel[None](1)
        numbers = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1)
        code = exit_codes.INTERRUPTED
        # Install first, so that signals during start-up are handled once the node exists.
        with trio.open_signal_receiver(*numbers) as signals:
            if self.key_file is not None:
                try:
                    self.keyring = Keyring(load_key_file(self.key_file), cluster=self.cluster)
                except KeyringError as error:
                    raise ConfigurationError(None, "--key-file", str(error)) from error
            async with trio.open_nursery() as outer:
                async with self._open() as membership, trio.open_nursery() as inner:
                    if self.realtime and not (priority := membership.priority).granted:
                        err(f"minuteman: at normal priority, because real-time priority is {priority.reason}")
                    outer.start_soon(self._handle_signals, signals, stop, request_state, outer.cancel_scope, membership)
                    inner.start_soon(self._print, membership, writer, state_requests)
                    inner.start_soon(_stop_on_broken_pipe, writer)
                    await stop.wait()
                    inner.cancel_scope.cancel()
                code = exit_codes.OK
                outer.cancel_scope.cancel()
        return code

    def _open(self) -> AbstractAsyncContextManager[Membership]:
        return open_membership(
            name=self.name,
            bind=self.bind,
            advertise=self.advertise,
            dual_stack=self.dual_stack,
            contacts=self.contacts,
            config=MembershipConfig.profile(self.profile),
            keyring=self.keyring,
            cluster=self.cluster,
            state_directory=self.state_dir,
            tags=self.tags,
            addresses=self.addresses,
            insecure=self.insecure,
            realtime=self.realtime,
        )

    async def _handle_signals(
        self,
        signals: AsyncIterator[int],
        stop: trio.Event,
        request_state: trio.MemorySendChannel[None],
        abort: trio.CancelScope,
        membership: Membership,
    ) -> None:
        """Handle signals, also while the node leaves, without ever waiting on the output."""
        async for number in signals:
            match number:
                case signal.SIGHUP:
                    self._reload_keys(membership)
                case signal.SIGUSR1:
                    with suppress(trio.WouldBlock):
                        request_state.send_nowait(None)
                case _ if stop.is_set():
                    abort.cancel()
                case _:
                    stop.set()

    def _reload_keys(self, membership: Membership) -> None:
        keyring = self.keyring
        if keyring is None or self.key_file is None:
            err("minuteman: asked to read the key file again, but the node was started without one")
            return
        try:
            entries = load_key_entries(self.key_file)
            kept = membership.change_keys([entry.key for entry in entries], revoked=revoked_in(entries))
        except MinutemanError as error:
            err(f"minuteman: {error}; keeping the previous keys")
            return
        err(f"minuteman: now has the keys {', '.join(key.hex() for key in keyring.key_ids)}; the first seals")
        for key in kept:
            err(f"minuteman: {key.hex()} is not in the file, but is kept while other nodes use it: read the file again later")

    async def _print(self, membership: Membership, writer: LineWriter, state_requests: trio.MemoryReceiveChannel[None]) -> None:
        with membership.notifications() as notifications:
            me = membership.me
            if not self.as_json:
                keys = "no keys" if not me.keys else f"keys {', '.join(key.hex() for key in me.keys)}"
                err(
                    f"minuteman: {me.name} ({me.id}) in cluster {self.cluster}, epoch {me.epoch}, {keys}; "
                    f"reached at {me.endpoint}"
                )
            await writer.write(self._line("up", me, {}))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_print_states, membership, writer, state_requests)
                async for first in notifications:
                    # One write for all: on a busy node each await costs a turn of the loop, so single lines would lag.
                    batch = [first, *(notifications.receive_nowait() for _ in range(len(notifications)))]
                    if lines := list(filter(None, map(self._line_of, batch))):
                        await writer.write("\n".join(lines))

    def _line_of(self, notification: Notification) -> str | None:
        match notification:
            case MemberUp() | MemberSuspect() | MemberUnheard() | MemberDown() | MemberLeft():
                return self._line(_EVENTS[type(notification)], notification.record, {})
            case MemberUpdated():
                return self._line("updated", notification.record, {"tags": dict(notification.record.tags)})
            case Conflict():
                more = {"other": str(notification.other.id), "reason": notification.reason}
                return self._line("conflict", notification.record, more)
            case PartitionSuspected():
                err(f"minuteman: {notification.unreachable} members became unreachable together: is the network split?")
            case LocalStall() if notification.seconds >= _MIN_REPORTED_STALL_SECONDS:
                err(f"minuteman: this process did not run for {notification.seconds:.3f} s")
            case _:
                pass
        return None

    def _line(self, event: str, record: Record, more: dict[str, Any]) -> str:
        now = time.time_ns()
        if self.as_json:
            head = {
                "time_ns": now,
                "event": event,
                "node": str(record.id),
                "name": record.name,
                "address": str(record.endpoint),
            }
            return json.dumps(head | more)
        clock = datetime.fromtimestamp(now / 1e9).astimezone().time().isoformat(timespec="milliseconds")
        words = "".join(f"  {key}={value}" for key, value in more.items() if value)
        return clean(f"{clock}  {event:<8}  {record.name}  {record.endpoint}  {record.id.short}{words}")


async def _print_states(membership: Membership, writer: LineWriter, state_requests: trio.MemoryReceiveChannel[None]) -> None:
    async for _ in state_requests:
        await writer.write(json.dumps(state_of(membership)))


async def _stop_on_broken_pipe(writer: LineWriter) -> None:
    await writer.wait_reader_closed()
    raise BrokenPipeError


def state_of(membership: Membership) -> dict[str, Any]:
    """The state that ``SIGUSR1`` prints: views, members (this node included) and metrics."""
    me = membership.me
    members = {str(me.id): {"name": me.name, "status": "alive", "address": str(me.endpoint)}}
    for node, member in sorted(membership.members().items()):
        record = member.record
        members[str(node)] = {"name": record.name, "status": member.status.value, "address": str(record.endpoint)}
    return {
        "time_ns": time.time_ns(),
        "event": "state",
        "node": str(me.id),
        "epoch": me.epoch,
        "active_view": [str(peer.id) for peer in membership.active_view],
        "passive_view": [str(peer.id) for peer in membership.passive_view],
        "members": members,
        "metrics": membership.metrics(),
    }
