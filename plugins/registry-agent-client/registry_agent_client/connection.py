"""Requests to the agent: once, with retries, or as a series of blocking reads."""

import asyncio
import itertools
import os
from collections.abc import AsyncIterator, Container, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Any
from urllib.parse import quote

import httpx
import msgspec

from . import environment, forks
from .errors import Closed, Forked, NotApplied, OutcomeUnknown, Refused, RegistryError, Unavailable
from .tasks import logger
from .timing import api_duration, now, pause

#: Query parameters. The value None omits a parameter, "" sends it as a flag, and a tuple sends it
#: once for each item.
Parameters = Mapping[str, str | int | tuple[str, ...] | None]

#: The timeout of one request. It exceeds the 7 s for which an agent waits for a leader.
ANSWER_S = 10.0
#: The `wait` parameter of a blocking read. It also limits how long an outage goes unnoticed.
WAIT_S = 30.0
#: The time limit for the cleanup at the end of a `with` block. If the cleanup fails, the session or
#: check expires by its TTL.
CLEANUP_S = 5.0
#: The most concurrent calls of `request`. Each needs a connection, and an agent limits them per
#: address.
REQUESTS_MAX = 16

#: Texts of errors that are not worth a retry, although the API returns them with status 500.
_PERMANENT = ("Invalid Session TTL", "No path to datacenter")
#: An agent sends this header with every response. A proxy's own error page lacks it.
_AGENTS_HEADER = "x-consul-default-acl-policy"
_NOT_MODIFIED = 304
_FORBIDDEN = 403
_NO_LEADER = "the agent has no contact with a leader"


class Connection:
    """The pool of connections to one agent. `timeout_s` is how long `request` retries."""

    def __init__(self, address: str, token: str, timeout_s: float) -> None:
        #: The file that replaces the agent, or "". With a file, every request fails at once.
        self.values_file = os.environ.get(environment.VALUES_FILE, "")
        if self.values_file:
            # An image's build may have the variables for the agent, but not the files they name.
            address = f"http://{environment.DEFAULT_ADDRESS}"
            timeout_s = 0
        self.address = address or environment.variable("HTTP_ADDR") or environment.DEFAULT_ADDRESS
        self.timeout_s = timeout_s
        self._url, self._unix_socket = environment.parse_address(self.address)
        #: The agent's address in one spelling, without credentials.
        self.place = self._unix_socket or self._url
        self.credentials = environment.Credentials(token, reads_file=not self.values_file)
        self._scope = environment.scope()
        self._extensions = {"sni_hostname": environment.variable("TLS_SERVER_NAME") or None}
        self._tls = environment.tls_context(self._url)
        self._pid = 0  # the process that uses the pool; 0 before the first use
        self.is_closed = False
        self._outage = Outage("complete a request")
        self._create_pool()

    def _create_pool(self) -> None:
        # Unlike httpx's client, its transport logs no requests and uses no proxy. The pool has no
        # limit, so that blocking reads never keep the renewal of a lock waiting.
        self._transport = httpx.AsyncHTTPTransport(
            verify=self._tls,
            uds=self._unix_socket,
            socket_options=None if self._unix_socket else environment.KEEPALIVE_OPTIONS,
            limits=httpx.Limits(max_connections=None, max_keepalive_connections=None),
        )
        self._requests = asyncio.Semaphore(REQUESTS_MAX)
        self._waits: set[asyncio.Timeout] = set()  # the blocks of `until_closed`

    @property
    def is_inherited(self) -> bool:
        """Whether the pool is open, and belongs to another process."""
        return self._pid not in (0, os.getpid()) and not self.is_closed

    def validate_process(self) -> None:
        if self.is_inherited:
            raise Forked

    def after_fork(self) -> None:
        """Create a new connection pool in a forked child.

        The TLS context is reused, since the child may lack the permission to read the certificate
        files.
        """
        forks.inherited.append(self._transport)
        self._create_pool()
        self._pid = os.getpid()

    def abandon(self) -> None:
        """Mark the pool as closed in a forked child, leaving the parent's sockets open."""
        self.is_closed = True

    async def close(self) -> None:
        self.is_closed = True
        while self._waits:
            self._waits.pop().reschedule(0)
        await self._transport.aclose()

    @asynccontextmanager
    async def until_closed(self) -> AsyncIterator[None]:
        """Cancel the block when the client closes, and go on after it."""
        waits = self._waits  # a fork replaces the set
        try:
            async with asyncio.timeout(None) as wait:
                waits.add(wait)
                try:
                    yield
                finally:
                    waits.discard(wait)
        except TimeoutError:
            if not wait.expired():
                raise

    async def send(
        self,
        method: str,
        path: str,
        parameters: Parameters | None = None,
        body: object = b"",
        *,
        accept: Container[int] = (),
        timeout_s: float = ANSWER_S,
        etag: str = "",
    ) -> httpx.Response:
        """Send a request once. A body other than bytes is sent as JSON.

        Raises `Unavailable` or `Refused`, unless the status is 2xx, in `accept`, or 304 for `etag`.
        """
        if self.is_closed:
            raise Closed
        if self.values_file:
            raise NotApplied(f"this call needs an agent, but {environment.VALUES_FILE} is set")
        self.validate_process()
        self._pid = os.getpid()
        given = {name: value for name, value in (parameters or {}).items() if value is not None}
        create_request = partial(
            httpx.Request,
            method,
            self._url + path,
            params=self._scope | given,
            content=body if isinstance(body, bytes) else msgspec.json.encode(body),
            extensions=self._extensions,
        )

        async def exchange_with(token: str) -> httpx.Response:
            headers = self.credentials.headers(token) | ({"If-None-Match": etag} if etag else {})
            return await self._exchange(create_request(headers=headers))

        try:
            async with asyncio.timeout(timeout_s):
                response = await exchange_with(token := self.credentials.token())
                # Retry if the token was replaced during a blocking read. A retry is safe, since a
                # denied request has no effect.
                if response.status_code == _FORBIDDEN and self.credentials.token() != token:
                    response = await exchange_with(self.credentials.token())
        except httpx.ConnectError as error:
            raise NotApplied(
                f"cannot connect to the agent at {self.address} ({error}); "
                f"start it, or set REGISTRY_HTTP_ADDR (or {environment.VALUES_FILE}, to need none)"
            ) from error
        except (httpx.RequestError, OSError) as error:
            reason = str(error) or type(error).__name__
            raise _unanswered(
                method, f"no answer from the agent at {self.address}: {reason}"
            ) from error
        status = response.status_code
        if response.is_success or status in accept or (etag and status == _NOT_MODIFIED):
            return response
        failure = status_error(response)
        raise _unanswered(method, str(failure)) if _is_lost(response) else failure

    async def _exchange(self, request: httpx.Request) -> httpx.Response:
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        cancellations = task.cancelling()
        try:
            response = await self._transport.handle_async_request(request)
            await response.aread()
        except Exception:
            _raise_if_cancelled(task, cancellations)
            raise
        _raise_if_cancelled(task, cancellations)
        return response

    async def request(
        self,
        method: str,
        path: str,
        parameters: Parameters | None = None,
        body: object = b"",
        *,
        accept: Container[int] = (),
        is_repeatable: bool = False,
    ) -> httpx.Response:
        """Like `send`, but retry through an outage of up to `timeout_s`.

        A write with an unknown outcome is repeated only if `is_repeatable`.
        """
        retried = Unavailable if is_repeatable or method == "GET" else NotApplied
        deadline = now() + self.timeout_s
        failures = itertools.count(1)
        lost: OutcomeUnknown | None = None  # a later refusal does not undo an earlier attempt
        while True:
            try:
                async with self._requests:
                    response = await self.send(method, path, parameters, body, accept=accept)
            except retried as error:
                lost = error if isinstance(error, OutcomeUnknown) else lost
                if now() >= deadline:
                    raise lost or Unavailable(str(error)) from None  # the text names the cause
                self._outage.begin(error)
                asked_s = _asked_pause_s(error)
            else:
                self._outage.end()
                return response
            await pause(next(failures), deadline - now(), asked_s)


def _unanswered(method: str, text: str) -> Unavailable:
    if method == "GET":
        return Unavailable(text)
    return OutcomeUnknown(f"{text}; the change may have been made, so read it before you repeat it")


def _is_lost(response: httpx.Response) -> bool:
    """Whether an error comes from a proxy, or from an agent that has itself lost the answer."""
    is_from_proxy = response.status_code > 501 and _AGENTS_HEADER not in response.headers
    return is_from_proxy or response.headers.get("x-registry-error") == "outcome-unknown"


def _asked_pause_s(error: RegistryError) -> float:
    return error.retry_after_s if isinstance(error, NotApplied) else 0


def _raise_if_cancelled(task: asyncio.Task[Any], cancellations_before: int) -> None:
    # With older versions of anyio, such as 4.6, httpx loses a cancellation while it connects.
    if task.cancelling() > cancellations_before:
        raise asyncio.CancelledError


class Freshness:
    """Whether the last answer of a watch is current. Any thread may read `error`."""

    def __init__(self, connection: Connection, wait_s: float | None = None) -> None:
        self._connection = connection
        self.wait_s = wait_s or WAIT_S
        self._error = ""
        self._answered_at = now()
        self._index = 0

    @property
    def error(self) -> str:
        """Why the answer may be outdated: a failed read or a long silence. "" if it is current."""
        self._connection.validate_process()
        if self._connection.is_closed:
            return "the client is closed"
        silence_s = now() - self._answered_at
        if not self._error and silence_s > self.wait_s + ANSWER_S:
            return f"no answer from the agent for {silence_s:.0f} s"
        return self._error

    def answered(self, response: httpx.Response) -> None:
        """Record an answer.

        Raises `Unavailable` if it comes from a server without a leader, and is older than the
        previous answer.
        """
        has_leader = response.headers.get("x-consul-knownleader") != "false"
        if not has_leader and index_of(response) < self._index:
            raise Unavailable(_NO_LEADER)
        self._answered_at, self._index = now(), index_of(response)
        self._error = "" if has_leader else _NO_LEADER

    def failed(self, error: RegistryError) -> None:
        self._error = str(error)


class Watch:
    """A series of blocking reads of one path. Statuses in `accept` are answers, not errors."""

    def __init__(
        self,
        connection: Connection,
        path: str,
        parameters: Parameters,
        accept: Container[int] = (),
        freshness: Freshness | None = None,
    ) -> None:
        self.freshness = freshness or Freshness(connection)
        self._connection = connection
        self._path = path
        self._parameters = parameters
        self._accept = accept
        self._index = 0
        # The ETag and body of the last response. With the ETag, the agent keeps blocking until the
        # body really changes.
        self._etag = ""
        self._body = b""
        self._failures = 0  # all reads since the last successful blocking read; sets the backoff
        self._has_failed = False
        self._asked_s = 0.0
        self._outage = Outage(f"follow {path}")

    async def first(self, *, retries: bool = True) -> httpx.Response:
        """Return the current answer, by default with the retries of `Connection.request`."""
        send = self._connection.request if retries else self._connection.send
        response = await send("GET", self._path, self._parameters, accept=self._accept)
        self.freshness.answered(response)
        self._index = index_of(response)
        return self._with_body(response)

    async def next(self) -> httpx.Response:
        """Return the next answer, which may be unchanged. Raises `Unavailable` or `Refused`.

        After an error, the next call backs off, and then makes a non-blocking read. A cancelled
        call is no error.
        """
        if self._has_failed:
            # A cancelled pause is not repeated, or a caller with a short timeout would never read.
            self._has_failed = False
            asked_s, self._asked_s = self._asked_s, 0
            await pause(self._failures, at_least_s=asked_s)
        index = self._index
        started = now()
        try:
            response = await blocking_read(
                self._connection,
                self._path,
                self._parameters,
                index,
                self.freshness.wait_s,
                self._accept,
                self._etag,
            )
            self.freshness.answered(response)
        except RegistryError as error:
            # Forget the index: the servers may now have an older state with a lower index.
            self._index = 0
            self._failures += 1
            self._has_failed = True
            self.freshness.failed(error)
            self._outage.begin(error)
            self._asked_s = _asked_pause_s(error)
            raise
        self._outage.end()
        found = index_of(response)
        self._index = found if found >= index else 0
        # If a blocking read returns early with the same index, back off to avoid a busy loop.
        self._has_failed = found == index and now() - started < self.freshness.wait_s / 2
        self._failures = 0 if index and not self._has_failed else self._failures + 1
        return self._with_body(response)

    def _with_body(self, response: httpx.Response) -> httpx.Response:
        if response.status_code == _NOT_MODIFIED:
            return httpx.Response(200, headers=response.headers, content=self._body)
        self._etag = response.headers.get("etag", "")
        self._body = response.content if self._etag else b""
        return response


async def blocking_read(
    connection: Connection,
    path: str,
    parameters: Parameters,
    index: int,
    wait_s: float,
    accept: Container[int] = (),
    etag: str = "",
) -> httpx.Response:
    """GET `path`, blocking until its index exceeds `index` or `wait_s` passes.

    If `index` is 0, the read does not block.
    """
    if not index:
        return await connection.send("GET", path, parameters, accept=accept)
    waiting = {**parameters, "index": index, "wait": api_duration(wait_s)}
    timeout_s = wait_s + wait_s / 16 + ANSWER_S  # the agent adds up to 1/16 as jitter
    return await connection.send(
        "GET", path, waiting, accept=accept, timeout_s=timeout_s, etag=etag
    )


class Outage:
    """Logs when a repeated action starts to fail and when it works again, but not every retry."""

    def __init__(self, action: str) -> None:
        self._action = action
        self._kind: type[RegistryError] | None = None

    def begin(self, error: RegistryError) -> None:
        kind = Unavailable if isinstance(error, Unavailable) else type(error)
        if kind is not self._kind:
            logger.warning("cannot %s, retrying: %s", self._action, error)
        self._kind = kind

    def end(self) -> None:
        if self._kind:
            logger.info("can %s again", self._action)
        self._kind = None


def status_error(response: httpx.Response) -> RegistryError:
    status = response.status_code
    reason = response.text.strip()[:500]
    text = f"the agent answered {status}: {reason or response.reason_phrase}"
    if status == 429 or (status >= 500 and reason == "No cluster leader"):
        error = NotApplied(text)
        seconds = response.headers.get("retry-after", "")
        error.retry_after_s = float(seconds) if seconds.isdecimal() else 0
        return error
    if status >= 500 and not any(each in reason for each in _PERMANENT):
        return Unavailable(text)
    return Refused(text, status)


def index_of(response: httpx.Response) -> int:
    """Return the `X-Consul-Index` header for the next blocking read, or 0 if it is missing."""
    index = response.headers.get("x-consul-index", "")
    return max(1, int(index)) if index.isdecimal() else 0


def decode[T](response: httpx.Response, shape: type[T]) -> T:
    """Return the JSON body as `shape`. Raises `Unavailable` if it is something else."""
    try:
        return msgspec.json.decode(response.content, type=shape)
    except msgspec.DecodeError as error:
        raise Unavailable(f"unexpected answer ({error}); is this an agent's address?") from error


def path_of(base: str, name: str) -> str:
    """Return `base/name` with the name escaped. Raises `ValueError` if no URL can address it."""
    *folders, last = name.split("/")
    if not name or "" in folders or {".", ".."} & {*folders, last}:
        raise ValueError(f"invalid name {name!r}: no part between slashes may be empty, . or ..")
    return f"{base}/{quote(name)}"
