"""VIPs from Kubernetes Services, for hosts outside the cluster. Node ports and node-local policies are not served.

Services and EndpointSlices each have a watch, and the first state waits until both are listed. After that a kind that cannot be
read keeps its last objects. The first change is published at once; changes that arrive meanwhile are batched.

Needs httpx2, and PyYAML for a kubeconfig, both from the extra ``sources``.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, NoReturn

import trio

from pyminuteman._util.urls import hide_secrets
from pyminuteman.http_client import HttpOptions
from pyminuteman.ipvs.service import ServiceFlags
from pyminuteman.parsing import typed
from pyminuteman.parsing.fields import Invalid
from pyminuteman.parsing.ipvs_words import read_flags
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import LatestState, Source, SourceState, SourceStatus, feeding
from pyminuteman.sources.kubernetes.access import Access, KubeconfigAccess, ServerAccess, default_kubeconfigs, pod_access
from pyminuteman.sources.kubernetes.objects import HEADLESS, OTHER_PROXY, Service, Slice, Updates, read_service, read_slice
from pyminuteman.sources.kubernetes.service_vips import ServiceVIPs
from pyminuteman.sources.kubernetes.watching import Kind, Watcher
from pyminuteman.sources.options import SourceSpec
from pyminuteman.sources.tags import setting
from pyminuteman.vips.model import InvalidVIPError

BACKOFF: Final = Backoff(1.0, 60.0)
_SERVICES: Final[Kind[Service]] = Kind("services", ("/api/v1/services",), {}, read_service)
_SLICES: Final[Kind[Slice]] = Kind(
    "endpointslices",
    # v1 is there from 1.21 on, v1beta1 until 1.24.
    ("/apis/discovery.k8s.io/v1/endpointslices", "/apis/discovery.k8s.io/v1beta1/endpointslices"),
    {"labelSelector": f"!{OTHER_PROXY},!{HEADLESS}"},
    read_slice,
)
_SETTLE_SECONDS: Final = 0.02
"""Minimum interval between states: a rollout causes many events."""
_BUSY_SHARE: Final = 4.0
_INLINE_OBJECTS: Final = 20
"""Larger batches are processed in a thread."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KubernetesOptions:
    """Options of the Kubernetes source. A watch lasts at least ``watch_seconds`` before it is renewed."""

    scheduler: str = "wlc"
    flags: ServiceFlags | None = None
    """None means ``mh-port`` with ``mh``, and no flags with other schedulers."""
    watch_seconds: float = 40.0
    """A stalled watch is noticed after at most twice this time, plus the timeout."""


class KubernetesSource:
    """The VIPs of one cluster.

    Raises:
        ConfigurationError: ``access`` is invalid.
        InvalidVIPError: The scheduler is invalid.
    """

    def __init__(
        self,
        access: Access,
        options: KubernetesOptions | None = None,
        *,
        random: Random | None = None,
        backoff: Backoff = BACKOFF,
    ) -> None:
        with ExitStack() as files:
            access.client(files)  # validate early
        self.options = KubernetesOptions() if options is None else options
        self._access = access
        self.name = f"kubernetes:{access.name}"
        self._random = Random() if random is None else random  # noqa: S311 - for jitter
        self._backoff = backoff
        names = ("lists", "watches", "events", "bookmarks", "expired", "failures", "states", "services", "slices")
        self.status = SourceStatus(counters=dict.fromkeys(names, 0))
        self._vips = ServiceVIPs(self.options.scheduler, self.options.flags)

    def states(self) -> AbstractAsyncContextManager[AsyncIterator[SourceState]]:
        return feeding(self._run)

    async def _run(self, latest: LatestState) -> None:
        queue, vips = _UpdateQueue(), self._vips
        async with trio.open_nursery() as nursery:
            failing = {_SERVICES.what: "", _SLICES.what: ""}
            for kind, take in ((_SERVICES, vips.take_services), (_SLICES, vips.take_slices)):
                watcher = Watcher[Any](
                    kind,
                    self._access,
                    status=self.status,
                    failing=failing,
                    on_update=partial(queue.add, take),
                    watch_seconds=self.options.watch_seconds,
                    backoff=self._backoff,
                    random=self._random,
                )
                nursery.start_soon(watcher.run)
            await self._publish(queue, latest)

    async def _publish(self, queue: _UpdateQueue, latest: LatestState) -> NoReturn:
        counters = self.status.counters
        while True:
            await queue.ready.wait()
            begun = trio.current_time()
            batch = queue.take()
            work = partial(_apply, self._vips, batch)
            is_large = sum(len(updates) for _, updates, _ in batch) > _INLINE_OBJECTS
            state = await trio.to_thread.run_sync(work) if is_large else work()
            counters["services"], counters["slices"] = self._vips.counts
            if state is not None:
                counters["states"] += latest.put(state)
                await trio.sleep(max(_SETTLE_SECONDS, _BUSY_SHARE * (trio.current_time() - begun)))


_Take = Callable[..., None]


class _UpdateQueue:
    """Unprocessed updates from the watchers. Only the latest per object is kept, which bounds memory."""

    def __init__(self) -> None:
        self.ready = trio.Event()
        self._pending: dict[_Take, tuple[Updates[Any], bool]] = {}

    def add(self, take: _Take, updates: Updates[Any], is_whole: bool) -> None:
        """Queue updates for ``take``; a full list (``is_whole``) replaces earlier ones."""
        before = self._pending.get(take)
        if before is None or is_whole:
            self._pending[take] = updates, is_whole
        else:
            before[0].update(updates)
        self.ready.set()

    def take(self) -> list[tuple[_Take, Updates[Any], bool]]:
        batch, self._pending, self.ready = self._pending, {}, trio.Event()
        return [(take, updates, is_whole) for take, (updates, is_whole) in batch.items()]


def _apply(vips: ServiceVIPs, batch: list[tuple[_Take, Updates[Any], bool]]) -> SourceState | None:
    for take, updates, is_whole in batch:
        take(updates, is_whole=is_whole)
    return vips.state() if vips.is_complete else None


def from_spec(spec: SourceSpec) -> Source:
    """``kubernetes:`` (in-cluster, or the default kubeconfig), ``kubernetes:/PATH`` or ``kubernetes:https://HOST:6443``.

    All take ``scheduler`` and ``flags``. A URL also takes the common HTTP options, and a kubeconfig ``context`` and
    ``timeout``.
    """
    scheduler = typed.word(spec.text("scheduler")) or "wlc"
    if refusal := typed.scheduler_refusal(scheduler):
        raise spec.fail("scheduler", refusal)
    flags = _flags(spec, scheduler)
    access: Access | None = None
    if spec.place.startswith(("http://", "https://")):
        access = ServerAccess(spec.place, spec.http())
    elif "://" in spec.place:
        raise spec.fail("place", f"{hide_secrets(spec.place)!r:.60} is neither /PATH nor https://HOST:PORT")
    else:
        timeout = spec.seconds("timeout", HttpOptions().timeout_seconds, 0.1, 600)
        context = spec.text("context")
        if not spec.place and not context:
            access = pod_access(timeout)
        if access is None:
            first, *more = [Path(spec.place)] if spec.place else default_kubeconfigs()
            access = KubeconfigAccess(first, context, timeout, tuple(more))
    try:
        return KubernetesSource(access, KubernetesOptions(scheduler=scheduler, flags=flags))
    except InvalidVIPError as error:
        raise spec.fail("scheduler", str(error)) from None


def _flags(spec: SourceSpec, scheduler: str) -> ServiceFlags | None:
    """Read ``flags=mh-port,mh-fallback``. An empty value means no flags, and a missing option gives None."""
    names = setting("flags", spec.text("flags"))
    try:
        return read_flags({"flags": names}, (), scheduler) if "flags" in spec.options else None
    except Invalid as error:
        raise spec.fail("flags", error.reason) from None
