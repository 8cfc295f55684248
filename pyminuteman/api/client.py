"""A blocking client for the daemon's unix socket. It uses only the standard library, so that commands start quickly.

From trio, call it in a thread. An event stream has its own file descriptor and ends when the client is closed.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self
from urllib.parse import quote, urlencode

from pyminuteman.api.channels import Channels, now
from pyminuteman.api.client_errors import DaemonError, DaemonUnreachable, stream_ended, version_mismatch
from pyminuteman.api.own_source import OwnSource

if TYPE_CHECKING:
    from pyminuteman.api import schema
    from pyminuteman.api.verbs import Call, Steps
    from pyminuteman.vips.model import VIP, Backend

DEFAULT_SOCKET: Final = Path("/run/minuteman/api.sock")
_WAIT_SECONDS: Final = 60.0


class DaemonClient:
    """A client of one daemon. A context manager.

    Threads may share it: it sends one request at a time, and the other calls wait their turn. Open event streams do not count.
    While the daemon is busy with other clients, a call is repeated. A call that gets no turn in time raises ``DaemonRefused``
    with the code ``busy``. In a forked child it opens its own connection, and open event streams stay with the parent.
    A deep copy or a pickle opens its own too. A signal handler may call it, or close it, in the middle of another call.

    Args:
        path: The daemon's socket.
        timeout_seconds: Time limit for getting a turn, for connecting and for each read.
        source: The push source whose VIPs :meth:`set_vips` replaces. Give each program its own. Without it, the client takes
            the daemon's only push source and keeps it, and warns when it removes VIPs that it has not set.
    """

    def __init__(self, path: Path | str = DEFAULT_SOCKET, *, timeout_seconds: float = 15.0, source: str = "") -> None:
        self._path, self._source = Path(path), OwnSource(source)
        self._channels = Channels(self._path, timeout_seconds)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection and any event stream. A request under way may raise ``DaemonUnreachable``."""
        self._channels.close()

    # The node's verbs. They import their types when they are called, so that commands start quickly.

    def status(self) -> schema.Status:
        """The node's state, problems, sources, kernel tables and held-back changes."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.status())

    def members(self) -> list[schema.Member]:
        """All members of the cluster, this node first."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.members())

    def vips(self) -> list[schema.VIP]:
        """All VIPs with their backends, including why a backend is out."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.vips())

    def backends(self, *, since: str = "") -> schema.Backends:
        """VIPs and refused claims. Pass the ``at`` of an earlier result as ``since`` to get only changed VIPs."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.backends(since))

    def history(self) -> schema.History:
        """Connections and bytes per second for each VIP over the last 15 minutes."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.history())

    def drains(self) -> list[schema.Drain]:
        """Current drains, with the nodes that still have connections to each target."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.drains())

    def set_vips(self, vips: Iterable[VIP], *, timeout_seconds: float = _WAIT_SECONDS) -> schema.HeldBack | None:
        """Replace the VIPs of this client's push source, and wait until they work on the daemon's host.

        The result and the errors are those of :meth:`pyminuteman.node.Node.set_vips`. It also raises ``NoSuchThing`` if the
        push source is missing or is not clear, and ``DaemonRefused`` for a check that names a program or a file.
        """
        from pyminuteman.api import verbs, waiting  # noqa: PLC0415

        waiting.check_timeout(timeout_seconds)
        removed = self._run(verbs.push(vips, self._source))
        self._source.warn_of_foreign(removed)
        return self._run(verbs.wait_balanced(self._source.name, timeout_seconds, now))

    def wait_ready(
        self, backend: str | Backend, *, vip: str | VIP | None = None, timeout_seconds: float = _WAIT_SECONDS
    ) -> None:
        """Wait until a backend is ready, as :meth:`pyminuteman.node.Node.wait_ready` does, or raise ``NotReady``.

        A wait outlasts a restart of the daemon. If the daemon is still away at the end, it raises ``DaemonUnreachable``.
        """
        from pyminuteman.api import verbs  # noqa: PLC0415

        self._run(verbs.wait_ready(backend, vip, timeout_seconds, now))

    def wait_drained(
        self,
        *,
        node: str = "",
        backend: str | Backend = "",
        vip: str | VIP | None = None,
        timeout_seconds: float = _WAIT_SECONDS,
        cut: bool = False,
    ) -> None:
        """Wait until a drain has finished, as :meth:`pyminuteman.node.Node.wait_drained` does, or raise ``NotDrained``."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        self._run(verbs.wait_drained(verbs.target(node, backend, vip), timeout_seconds, now, cut=cut))

    def drain(
        self, *, node: str = "", backend: str | Backend = "", vip: str | VIP | None = None, reason: str = ""
    ) -> str | None:
        """Take a node, or a backend, out of service on all hosts, as :meth:`pyminuteman.node.Node.drain` does."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.mark("/v1/drain", verbs.target(node, backend, vip), reason))

    def undrain(
        self, *, node: str = "", backend: str | Backend = "", vip: str | VIP | None = None, reason: str = ""
    ) -> str | None:
        """Undo a drain. Name the target as in :meth:`drain`."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.mark("/v1/undrain", verbs.target(node, backend, vip), reason))

    def set_weight(
        self, backend: str | Backend, weight: int | None, *, vip: str | VIP | None = None, reason: str = ""
    ) -> str | None:
        """Override a backend's weight (0 to 65535) on all nodes, as :meth:`pyminuteman.node.Node.set_weight` does."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.set_weight(backend, weight, vip, reason))

    def forget(self, node: str) -> None:
        """Forget a dead member, by name, label or id, on all nodes. What only it claimed is removed."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        self._run(verbs.forget(node))

    def confirm(self, held_back: schema.HeldBack, *, namespace: str = "") -> None:
        """Apply a held-back plan (``kernel[...].held_back`` in the status), unless it has changed since."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        self._run(verbs.confirm(held_back, namespace))

    def reload(self) -> schema.Reloaded:
        """Reload the configuration. An invalid one raises and changes nothing."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.reload())

    # Any route, as plain data

    def get(self, path: str, query: Mapping[str, str] | None = None) -> Any:
        """Fetch a JSON route: ``get("/v1/status")``.

        Raises:
            DaemonUnreachable: The daemon does not answer.
            DaemonForbidden: This user has no access.
            DaemonRefused: The daemon rejected the request.
        """
        return self._json("GET", _with_query(path, query))

    def text(self, path: str) -> str:
        """Fetch a text route such as ``/metrics``. Raises like :meth:`get`."""
        return self._channels.fetch("GET", path, None).decode(errors="replace")

    def post(self, path: str, body: Mapping[str, Any] | None = None) -> Any:
        """Request a change: ``post("/v1/drain", {"node": "web1", "reason": "disk"})``.

        Raises:
            DaemonUnreachable: The daemon does not answer. The message notes if the change may have been made.
            DaemonForbidden: This user has no write access.
            DaemonRefused: The daemon rejected the request. Nothing was changed.
        """
        return self._json("POST", path, {} if body is None else body)

    def push(self, source: str, document: Mapping[str, Any]) -> Any:
        """Replace all VIPs of a pushed source. Raises like :meth:`post`."""
        return self._json("PUT", f"/v1/sources/{quote(source, safe='')}", document)

    def events(self, since: int | None = None, *, life: str = "") -> Iterator[dict[str, Any]]:
        """Yield the events of ``/v1/events`` until the daemon shuts down.

        The first event, of ``kind`` ``hello``, gives the daemon run (``life``) and the ``id`` after which the stream starts.
        A ``missed`` event stands in for events that are no longer retained. Like any generator, this one has one reader, and is
        closed once a read has been interrupted.

        Args:
            since: Start after this event id; None starts now.
            life: The daemon run that ``since`` belongs to. After a restart, all retained events are sent.

        Raises:
            DaemonUnreachable: The stream broke, or was silent for a minute.
            DaemonForbidden: This user has no access.
            DaemonRefused: There are too many streams already.
        """
        query = {} if since is None else {"since": str(since), **({"life": life} if life else {})}
        target = _with_query("/v1/events", query)
        kind = ""
        with closing(self._channels.lines(target)) as lines:
            for line in lines:
                name, _, value = line.decode(errors="replace").rstrip("\r\n").partition(": ")
                if name == "event":
                    kind = value
                elif name == "data" and kind == "bye":
                    return
                elif name == "data":
                    yield {"kind": kind, **_parse(value.encode(), self._path)}
        raise stream_ended()

    def _run[T](self, steps: Steps[T]) -> T:
        from pyminuteman.api import verbs  # noqa: PLC0415

        try:
            step = next(steps)
            while True:
                if isinstance(step, verbs.Pause):
                    time.sleep(step.seconds)
                    step = next(steps)
                    continue
                try:
                    answer = self._typed(step)
                except DaemonError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as end:
            result: T = end.value
            return result

    def _typed(self, call: Call) -> object:
        from pyminuteman.api.structs import from_plain  # noqa: PLC0415

        plain = self._json(call.method, _with_query(call.route, call.query), call.body)
        try:
            answer = from_plain(call.answer, dict(plain))
        except (TypeError, ValueError) as error:
            raise version_mismatch(self._path, str(error)) from None
        if answer.version != 1:
            raise version_mismatch(self._path, f"version {answer.version} of the API")
        return answer

    def _json(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Any:
        return _parse(self._channels.fetch(method, path, body), self._path)


def _with_query(route: str, query: Mapping[str, str] | None) -> str:
    return f"{route}?{urlencode(query)}" if query else route


def _parse(body: bytes, path: Path) -> Any:
    try:
        return json.loads(body)
    except ValueError, RecursionError:
        raise DaemonUnreachable(f"the server at {path} is not minuteman: its response is not JSON") from None
