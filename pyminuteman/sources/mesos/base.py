"""Base classes of the Mesos and Marathon sources, which both build VIPs from Mesos tasks."""

import logging
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random
from typing import Any, ClassVar

import trio

from pyminuteman.http_client import HttpOptions, without_secrets
from pyminuteman.sources.base import LatestState, SourceProblem, SourceState, feeding
from pyminuteman.sources.host_names.this_host import ThisHost
from pyminuteman.sources.mesos.outage import OutageStatus, check_agent, check_times
from pyminuteman.sources.mesos.roster import Roster
from pyminuteman.sources.mesos.servers import Servers
from pyminuteman.sources.mesos.tasks import Task, TaskMemory, TaskPhase
from pyminuteman.sources.mesos.vips import vips_of
from pyminuteman.sources.options import SourceSpec
from pyminuteman.sources.results import Results
from pyminuteman.vips.model import VIPSettings

_log = logging.getLogger("pyminuteman.sources")


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSourceOptions:
    """Options that Mesos and Marathon share.

    Attributes:
        urls: The servers, spelled as their redirects name them.
        http: Mesos's tokens need ``token_scheme="token="``.
        poll_seconds: Pause between a response and the next request.
        retry_most_seconds: Maximum back-off.
        deadline_seconds: For a whole response, and for the start of a Mesos stream.
        withdraw_after_seconds: Withdraw all VIPs after this long without a valid response; None keeps them.
        agent: Only tasks of the agent with this address; empty for all.
        legacy: Read labels by Minuteman's rules.
        ipv6: Accept IPv6 VIPs and backends.
        settings: Load-balancing settings of all VIPs.

    Raises:
        ConfigurationError: A time or address is invalid, or withdrawal would come before two polls.
    """

    urls: tuple[str, ...] = field(repr=False)
    http: HttpOptions = field(default_factory=HttpOptions)
    poll_seconds: float = 2.0
    retry_most_seconds: float = 60.0
    deadline_seconds: float = 30.0
    withdraw_after_seconds: float | None = None
    agent: str = ""
    legacy: bool = False
    ipv6: bool = True
    settings: VIPSettings = field(default_factory=VIPSettings)

    def _validate(self, *other_times: str, first_retry: str) -> None:
        """Check the times and normalise ``agent``. The arguments are field names."""
        names = ("poll_seconds", first_retry, "retry_most_seconds", "deadline_seconds", *other_times)
        times = {name: getattr(self, name) for name in names}
        check_times(times, poll=first_retry, after=self.withdraw_after_seconds, poll_seconds=self.poll_seconds)
        object.__setattr__(self, "agent", check_agent(self.agent))


def shared_options(spec: SourceSpec, default: TaskSourceOptions) -> dict[str, Any]:
    """Read the options that Mesos and Marathon share. Apply them in one step with the others, as they constrain each other."""
    return {
        "http": spec.http(token_scheme="token="),  # noqa: S106 - no secret
        "deadline_seconds": spec.seconds("deadline", default.deadline_seconds, 0.1),
        "withdraw_after_seconds": spec.seconds("withdraw-after", 0.0) or None,
        "agent": spec.text("agent"),
        "legacy": spec.switch("legacy"),
        "ipv6": spec.switch("ipv6", default=True),
    }


class TaskSource[OptionsT: TaskSourceOptions](ABC):
    """A source of VIPs from task labels. ``clock`` returns Unix time, to compare with the timestamps of tasks."""

    _kind: ClassVar[str]

    def __init__(
        self,
        options: OptionsT,
        random: Random | None = None,
        clock: Callable[[], float] = time.time,  # noqa: TID251 - compared with remote timestamps
    ) -> None:
        Servers(options.urls, options.http)  # validate early
        self.options = options
        self.clock = clock
        self.name = f"{self._kind}:{','.join(map(without_secrets, options.urls))}"
        self.status = OutageStatus()
        self.memory = TaskMemory()
        self.roster = Roster()
        self.name_context = ThisHost()
        self._random = Random() if random is None else random  # noqa: S311 - for jitter
        self._read_tasks = Results()
        """What the last whole answer has said of each task."""
        self._built = Results()
        self._warned: frozenset[SourceProblem] = frozenset()

    def states(self) -> AbstractAsyncContextManager[AsyncIterator[SourceState]]:
        return feeding(self._run)

    @abstractmethod
    async def _run(self, latest: LatestState) -> None: ...

    async def _build_state(self, tasks: list[Task], unresolved: Iterable[str]) -> SourceState:
        options = self.options
        if options.agent:
            tasks = [task for task in tasks if task.agent == options.agent]
        build = partial(vips_of, tasks, ipv6=options.ipv6, settings=options.settings, results=self._built)
        result = await trio.to_thread.run_sync(build)
        count = sum(task.phase is not TaskPhase.LEAVING for task in tasks)
        self.status.counters.update(tasks=count, warnings=len(result.warnings))
        for warning in result.warnings:
            if warning not in self._warned:
                _log.warning("%s: %s", self.name, warning)
        self._warned = frozenset(result.warnings)
        return replace(result.state, problems=(*result.state.problems, *map(_unresolved_agent, sorted(unresolved))))


def _unresolved_agent(name: str) -> SourceProblem:
    reason = f"its host name does not resolve, so its tasks get no connections. Try 'getent ahosts {name}'"
    return SourceProblem(f"the agent {name}", reason, kind="unresolved")
