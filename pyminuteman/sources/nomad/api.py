"""The queries that the source sends to Nomad's HTTP API."""

from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

from pyminuteman.http_client import HttpClient, HttpError
from pyminuteman.sources.base import SourceError, SourceStatus, parse_json
from pyminuteman.sources.nomad import answers
from pyminuteman.sources.nomad.answers import Allocation, Registration, Service, Wanted

_ANSWER_MAX_BYTES: Final = 64 << 20
_NEEDS: Final = "give the source a token-file with a valid token that has read-job"


def reason_of(error: HttpError | SourceError) -> str:
    """An error of a query, with its fix."""
    if isinstance(error, HttpError) and error.status == HTTPStatus.FORBIDDEN:
        return f"{error}; {_NEEDS}"
    return str(error)


class Api:
    """Every call raises HttpError or SourceError."""

    def __init__(self, client: HttpClient, query: Mapping[str, str], status: SourceStatus) -> None:
        self._client = client
        self._query = query
        self._status = status

    async def services(self, index: int, wait_seconds: float) -> tuple[frozenset[Service], int]:
        """Wait for an index above this one. Nomad adds up to a sixteenth to the time (api-docs, "Blocking Queries")."""
        query = {"index": str(index), "wait": f"{wait_seconds:.3f}s"} if wait_seconds else {}
        return await self._get("/v1/services", query, answers.read_services, wait_seconds * 17 / 16)

    async def registrations(self, service: Service) -> tuple[Registration, ...]:
        path = f"/v1/service/{quote(service.name, safe='')}"
        return (await self._get(path, {"namespace": service.namespace}, answers.read_registrations))[0]

    async def versions(self) -> dict[str, int]:
        """The version of every allocation."""
        return (await self._get("/v1/allocations", {"task_states": "false"}, answers.read_versions))[0]

    async def allocation(self, name: str, namespace: str) -> Allocation | None:
        return await self._find("allocation", name, namespace, answers.read_allocation)

    async def job(self, name: str, namespace: str) -> Wanted | None:
        return await self._find("job", name, namespace, answers.read_job)

    async def _find[T](self, kind: str, name: str, namespace: str, read: Callable[[Any], T]) -> T | None:
        """None if Nomad does not know it."""
        try:
            return (await self._get(f"/v1/{kind}/{quote(name, safe='')}", {"namespace": namespace}, read))[0]
        except HttpError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
        return None

    async def _get[T](
        self, path: str, query: Mapping[str, str], read: Callable[[Any], T], wait_seconds: float = 0.0
    ) -> tuple[T, int]:
        self._status.counters["queries"] += 1
        timeout = wait_seconds + self._client.options.timeout_seconds
        async with self._client.stream("GET", path, query={**self._query, **query}, timeout_seconds=timeout) as response:
            body = await response.read(_ANSWER_MAX_BYTES)
        answer = await parse_json(body, path)
        try:
            found, index = read(answer), int(response.headers["x-nomad-index"])
        except answers.MALFORMED:
            raise SourceError(f"the answer to {path} is not understood; is this a Nomad agent?") from None
        if not index:
            raise SourceError(f"Nomad shows this source no namespace; {_NEEDS}")
        return found, index
