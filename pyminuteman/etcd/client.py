"""An etcd client that fails over between endpoints.

1. A request is tried once per endpoint, starting with the last one that answered, under one overall deadline.
2. After a broken connection the request is resent to the next endpoint, although it may have been applied. So every write must
   be harmless when repeated or late: a transaction that compares revisions.
3. Reads are linearizable. A watch requires a leader too, and ends when its member loses contact with the leader.
4. Every wait has a deadline, except for a watch's next message: the caller sets that one.

Needs httpx2, from the extra ``etcd``.
"""

import json
import math
import os
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final, Self

import trio

from pyminuteman._util.arguments import check_list
from pyminuteman._util.event_loop import check_trio
from pyminuteman._util.strings import NOT_UTF_8
from pyminuteman._util.urls import file_of
from pyminuteman.errors import ConfigurationError
from pyminuteman.etcd.errors import (
    EtcdAnswerInvalid,
    EtcdCompacted,
    EtcdError,
    EtcdRefused,
    EtcdTooLarge,
    EtcdUnavailable,
    GatewayUnusable,
)
from pyminuteman.etcd.messages import (
    TOKEN_REFUSALS,
    UNAUTHENTICATED,
    Compare,
    KeyValue,
    LineSplitter,
    Operation,
    Range,
    Transaction,
    WatchAnswer,
    is_unauthenticated,
    lease_request,
    prefix_end,
    range_request,
    read_keep_alive,
    read_lease,
    read_range,
    read_refusal,
    read_token,
    read_transaction,
    read_watch,
    transaction_request,
    watch_request,
)
from pyminuteman.extras import needs_extra

with needs_extra("etcd"):
    from pyminuteman.http_client import HttpClient, HttpError, HttpOptions, without_secrets

type Attempt[T] = Callable[[HttpClient, str, dict[str, str]], Awaitable[T]]
"""One attempt at a request; takes the endpoint's client, its URL and the headers."""

PAGE_KEYS: Final = 500
"""Keys per page. Even with values of 380 KiB, far above the usual, a page fits the body limit."""
MESSAGE_MAX_BYTES: Final = 64 << 20
"""Longest message of a watch. One may hold the changes of 1000 revisions."""
_RANGE_TRIES: Final = 3
_REQUIRE_LEADER: Final = {"grpc-metadata-hasleader": "true"}
"""Equivalent to ``clientv3.WithRequireLeader``: the gateway forwards headers with this prefix as gRPC metadata."""
_NOT_PERMITTED: Final = ("permission denied", *TOKEN_REFUSALS)
_TIMEOUTS_PER_REQUEST: Final = 3
"""Deadline of a whole request, as a multiple of the timeout."""


class EtcdCredentials:
    """An etcd user and a file that holds only the password. The file is reread whenever a token is needed."""

    def __init__(self, user: str, password_file: str | os.PathLike[str]) -> None:
        self.user = user
        self.password_file = Path(password_file)

    def password(self) -> str:
        """Read the password, stripped of surrounding white space.

        Raises:
            EtcdUnavailable: It cannot be read now.
        """
        try:
            return self.password_file.read_text("utf-8-sig").strip()
        except OSError as error:
            shown = file_of("password-file", self.password_file)
            raise EtcdUnavailable(f"the password in {shown} cannot be read: {error.strerror}") from None
        except UnicodeDecodeError:  # its message quotes a byte of the password
            raise EtcdUnavailable(f"the password in {self.password_file} {NOT_UTF_8}") from None


class Watch:
    """A stream of changes from one member."""

    def __init__(self, pieces: AsyncIterator[bytes], endpoint: str) -> None:
        self.endpoint = endpoint
        self._pieces = pieces
        self._lines = LineSplitter(MESSAGE_MAX_BYTES)
        self._waiting: deque[bytes] = deque()

    async def receive(self) -> WatchAnswer:
        """Wait for the next message. After an error the watch is unusable.

        Raises:
            EtcdCompacted: The history from the revision asked for is gone.
            EtcdUnavailable: The connection broke, or the member has no leader.
            EtcdError: etcd ended the watch or sent an invalid message.
        """
        while not self._waiting:
            try:
                piece = await anext(self._pieces, None)
            except HttpError as error:
                raise EtcdUnavailable(str(error)) from None
            # The final message of a member that lost its leader has no trailing newline.
            self._waiting.extend(self._lines.feed(b"\n" if piece is None else piece))
            if piece is None and not self._waiting:
                raise EtcdUnavailable("the watch was interrupted")
        message = read_watch(_decode(self._waiting.popleft()))
        if message.compact_revision:
            raise EtcdCompacted(f"history begins at revision {message.compact_revision}", message.compact_revision)
        if message.canceled:
            # For a watch, etcd reports "permission denied" even if the token has merely expired.
            if any(text in message.reason for text in _NOT_PERMITTED):
                raise EtcdRefused(message.reason, UNAUTHENTICATED)
            raise EtcdUnavailable(f"the watch was canceled: {message.reason or 'no reason given'}")
        return message


class EtcdClient:
    """A client of an etcd cluster. An async context manager."""

    def __init__(
        self, endpoints: Sequence[str], options: HttpOptions | None = None, credentials: EtcdCredentials | None = None
    ) -> None:
        """Take the URLs of the cluster's members, such as ``http://127.0.0.1:2379``.

        The token is sent without a scheme unless the options name one: etcd before 3.5.32 and 3.6.13 reads the whole header as
        the token (``AuthInfoFromCtx``); later versions accept both forms.

        Raises:
            ConfigurationError: There are no endpoints, or a URL or TLS file is invalid.
        """
        check_list("endpoints", endpoints, "http://127.0.0.1:2379")
        if not endpoints:
            raise ConfigurationError(None, "etcd", "needs at least one endpoint, such as http://127.0.0.1:2379")
        options = HttpOptions() if options is None else options
        self.options = replace(options, token_scheme=options.token_scheme or "")
        self._clients = [HttpClient(endpoint, self.options) for endpoint in endpoints]
        self._names = [without_secrets(endpoint) for endpoint in endpoints]
        self._credentials = credentials
        self._token = ""
        self._current = 0
        self._stack = AsyncExitStack()
        self.failovers = 0
        """Number of switches to the next endpoint after a failure."""

    @property
    def endpoint(self) -> str:
        """The endpoint that is tried first."""
        return self._names[self._current]

    async def __aenter__(self) -> Self:
        check_trio("a client of etcd")
        for client in self._clients:
            await self._stack.enter_async_context(client)
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self._stack.aclose()

    # -- keys --

    async def range(self, key: bytes, end: bytes = b"", *, limit: int = 0, revision: int = 0, changed_from: int = 0) -> Range:
        """Read one key, or ``[key, end)`` in order; see :func:`~pyminuteman.etcd.messages.range_request`.

        Raises:
            EtcdError: The request failed. All request methods raise this.
        """
        request = range_request(key, end, limit=limit, revision=revision, changed_from=changed_from)
        return await self._request("/v3/kv/range", request, read_range)

    async def read_prefix(
        self, prefix: bytes, *, most_keys: int, most_bytes: int, page: int = PAGE_KEYS
    ) -> tuple[list[KeyValue], int, int]:
        """Read a snapshot of a prefix. Return the items in key order, the revision and the cluster id.

        Raises:
            EtcdTooLarge: The number of keys, or the bytes of keys and values, exceed the limit.
        """
        for _ in range(_RANGE_TRIES - 1):
            try:
                return await self._read_pages(prefix, most_keys, most_bytes, page)
            except EtcdCompacted:  # between two pages: restart at a newer revision
                continue
        return await self._read_pages(prefix, most_keys, most_bytes, page)

    async def _read_pages(self, prefix: bytes, most_keys: int, most_bytes: int, page: int) -> tuple[list[KeyValue], int, int]:
        items: list[KeyValue] = []
        size, begin, revision = 0, prefix or b"\0", 0
        while True:
            response = await self.range(begin, prefix_end(prefix), limit=page, revision=revision)
            items += response.items
            size += sum(len(item.key) + len(item.value) for item in response.items)
            if len(items) > most_keys or size > most_bytes:
                raise EtcdTooLarge(
                    f"there are more than {most_keys} keys or {most_bytes} bytes under {prefix.decode(errors='replace')}"
                )
            revision = revision or response.header.revision
            if not response.more or not response.items:
                return items, revision, response.header.cluster_id
            begin = response.items[-1].key + b"\0"

    async def transact(
        self, compare: Sequence[Compare], success: Sequence[Operation], failure: Sequence[Operation] = ()
    ) -> Transaction:
        """Run one branch atomically; by default etcd allows 128 operations. It may be resent, so it must be safe to repeat."""
        return await self._request("/v3/kv/txn", transaction_request(compare, success, failure), read_transaction)

    # -- leases --

    async def grant(self, lease: int, ttl_seconds: int) -> int:
        """Create a lease with this id (random, 1 to 2**63 - 1). Return the granted TTL, which may be longer."""
        return await self._request("/v3/lease/grant", lease_request(lease, ttl_seconds), read_lease)

    async def keep_alive(self, lease: int) -> int:
        """Renew a lease. Return its TTL, or 0 if it is gone."""
        return await self._request("/v3/lease/keepalive", lease_request(lease), read_keep_alive)

    async def revoke(self, lease: int) -> None:
        """Revoke a lease, which deletes its keys."""
        await self._request("/v3/lease/revoke", lease_request(lease), lambda _answer: None)

    # -- watches --

    @asynccontextmanager
    async def watch(
        self, prefix: bytes, start_revision: int, *, seconds: float = math.inf
    ) -> AsyncIterator[tuple[Watch, WatchAnswer]]:
        """Watch a prefix from a revision (1 or more). Yield the watch and its first message.

        The revision may be in the future. Deadlines apply only until the watch has started. After ``seconds``, etcd ends it
        with an error, which its metrics count as a failed call.
        """
        request = watch_request(prefix or b"\0", prefix_end(prefix), start_revision)
        terms = dict(_REQUIRE_LEADER)
        if seconds < math.inf:  # the gateway makes this the call's deadline (``AnnotateContext`` in grpc-gateway)
            terms["grpc-timeout"] = f"{math.ceil(seconds * 1000)}m"
        async with AsyncExitStack() as stack:

            async def begin(client: HttpClient, name: str, headers: dict[str, str]) -> tuple[Watch, WatchAnswer]:
                async with AsyncExitStack() as attempt:
                    answer = await attempt.enter_async_context(
                        client.stream("POST", "/v3/watch", body=request, headers={**headers, **terms}, timeout_seconds=math.inf)
                    )
                    watch = Watch(answer.chunks(), name)
                    first_message = await watch.receive()
                    stack.push_async_exit(attempt.pop_all())
                return watch, first_message

            yield await self._try_each(begin)

    # -- endpoints --

    async def _request[T](self, path: str, body: object, read: Callable[[object], T]) -> T:
        async def attempt(client: HttpClient, _name: str, headers: dict[str, str]) -> T:
            return read(await client.json("POST", path, body=body, headers=headers))

        return await self._try_each(attempt)

    async def _try_each[T](self, attempt: Attempt[T]) -> T:
        reasons: list[str] = []
        unusable = 0
        deadline = trio.current_time() + _TIMEOUTS_PER_REQUEST * self.options.timeout_seconds
        first, count = self._current, len(self._clients)
        for at in [*range(first, count), *range(first)]:
            client, name = self._clients[at], self._names[at]
            try:
                with trio.fail_at(min(deadline, trio.current_time() + 2 * self.options.timeout_seconds)):
                    return await self._authenticated(attempt, client, name)
            except trio.TooSlowError:
                reasons.append(f"{name}: no answer in time")
            except EtcdUnavailable as error:
                reasons.append(str(error))
            except GatewayUnusable as error:
                reasons.append(str(error))
                unusable += 1
            if self._current == at and count > 1:  # otherwise another request has already failed over
                self._current = (at + 1) % count
                self.failovers += 1
        # A simple token contains a Raft index, and etcd does not answer before it has reached that (``isValidSimpleToken`` in
        # ``auth/simple_token.go``). After a restore or a reinstallation, it may never do so.
        self._token = ""
        if unusable == count:
            raise EtcdAnswerInvalid("; ".join(reasons))
        raise EtcdUnavailable("; ".join(reasons))

    async def _authenticated[T](self, attempt: Attempt[T], client: HttpClient, name: str) -> T:
        try:
            return await _with_etcd_errors(attempt, client, name, self._headers())
        except EtcdError as error:
            if self._credentials is None or not is_unauthenticated(error):
                raise
        # No token yet, or it has expired: a simple one does after five minutes without use.
        login = {"name": self._credentials.user, "password": self._credentials.password()}

        async def authenticate(client: HttpClient, _name: str, _headers: dict[str, str]) -> str:
            return read_token(await client.json("POST", "/v3/auth/authenticate", body=login, secrets=[login["password"]]))

        self._token = await _with_etcd_errors(authenticate, client, name, {})
        return await _with_etcd_errors(attempt, client, name, self._headers())

    def _headers(self) -> dict[str, str]:
        return {"authorization": self._token} if self._token else {}


async def _with_etcd_errors[T](attempt: Attempt[T], client: HttpClient, name: str, headers: dict[str, str]) -> T:
    """Run an attempt, and convert failures to an EtcdError that names the endpoint."""
    try:
        return await attempt(client, name, headers)
    except HttpError as error:
        mapped = EtcdUnavailable(str(error)) if error.status is None else read_refusal(error.status, error.body)
    except EtcdError as error:
        mapped = error
    mapped.endpoint = name
    raise mapped


def _decode(line: bytes) -> object:
    try:
        return json.loads(line)
    except ValueError, RecursionError:
        raise EtcdAnswerInvalid("a message of the watch is not JSON") from None
