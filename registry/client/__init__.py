"""A small synchronous client for the HTTP API, used by the command line, examples and plugins.

It needs only the standard library. So `registry kv get` starts in a fraction of the time that
importing a full HTTP library takes. Each request uses its own connection; `stream` reads an endless
response.
"""

import json
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from operator import itemgetter
from typing import Any, BinaryIO, override
from urllib.parse import urlencode

from registry.client.connector import AgentUnreachable, Connector, Settings, environment, token_of
from registry.client.event_stream import StreamEvent, read_events
from registry.client.outcomes import MAYBE_DONE, is_refusal, is_write
from registry.errors import RegistryError, Rejected, RemoteProtocolError
from registry.runtime.backoff import retry_pause_s
from registry.values.text.paths import key_path

__all__ = [
    "AgentUnreachable",
    "ApiError",
    "Client",
    "Response",
    "Settings",
    "StreamEvent",
    "environment",
    "key_path",
    "token_of",
]

#: The default `wait` of a blocking read, and the extra time allowed for its response.
FOLLOW_S, FOLLOW_MARGIN_S = 300, 30

#: `events` reconnects if a connection is silent for this long. Agents send something every 15 s.
EVENTS_TIMEOUT_S = 60

#: A request that the agent refuses with `Retry-After` is repeated for this long at most.
RETRY_S = 10.0

_BAD_FILTER = "Failed to create boolean expression evaluator: "
_DENIED = "x-registry-denied"
_ERROR = "x-registry-error"
_FILTERED = "x-consul-results-filtered-by-acls"
_MAYBE_FILTERED = "x-registry-results-may-be-filtered"


class ApiError(Rejected):
    """The agent returned an error status; `text` is the body of its response.

    If the token lacks a permission, `denial` explains it in JSON (access-control.md).
    """

    def __init__(
        self,
        status: int,
        text: str,
        denial: str = "",
        *,
        headers: Mapping[str, str] | None = None,
        lost_write: str = "",
    ) -> None:
        self.status = status
        #: The path of the request if it was a write that may have taken effect; otherwise "".
        self.lost_write = lost_write
        self.text = text
        self.headers = headers or {}  # names in lower case
        self.denial = denial or self.headers.get(_DENIED, "")
        self.api_code = self.headers.get(_ERROR, "")
        doubt = f"; {MAYBE_DONE}" if lost_write else ""
        super().__init__(f"Unexpected response code: {status} ({text}){doubt}")

    @property
    def is_transient(self) -> bool:
        """Whether the same request may succeed a moment later."""
        return (self.status >= 500 and not self.filter_error) or self.status == 429

    @property
    def filter_error(self) -> str:
        """What is wrong with the request's filter, or "". Consul's API says so only by a text."""
        return self.text.removeprefix(_BAD_FILTER) if self.text.startswith(_BAD_FILTER) else ""

    @property
    def is_leaderless(self) -> bool:
        """Whether the cluster has no leader. Consul's API says so only by this text."""
        return self.status >= 500 and "No cluster leader" in self.text


class Response:
    """A complete response."""

    # No dataclass: importing that module would take a seventh of the time of `registry kv get`.
    def __init__(self, status: int, headers: Mapping[str, str], body: bytes) -> None:
        self.status = status
        self.headers = headers  # names in lower case
        self.body = body

    @override
    def __repr__(self) -> str:
        return f"Response(status={self.status}, headers={self.headers})"

    @override
    def __eq__(self, other: object) -> bool:
        return isinstance(other, Response) and vars(self) == vars(other)

    def json(self) -> Any:
        """The parsed body, None if it is empty. Raises `RemoteProtocolError` if it is not JSON."""
        try:
            return json.loads(self.body) if self.body else None
        except ValueError as error:
            raise RemoteProtocolError(
                "the answer is not JSON; is this the address of an agent?"
            ) from error

    @property
    def text(self) -> str:
        return self.body.decode("utf-8", "replace")

    @property
    def index(self) -> int:
        """`X-Consul-Index`, 0 if absent. Pass it as `index` to wait for the next change."""
        return int(self.headers.get("x-consul-index", "0"))

    @property
    def incomplete(self) -> str:
        """Return a warning if ACLs have, or may have, removed results from the answer; else ""."""
        if _FILTERED in self.headers:
            return "ACLs hide results that the token is not allowed to read"
        if _MAYBE_FILTERED in self.headers:
            return "ACLs may hide results, because the request has no token"
        return ""


class Client:
    """Calls to one agent. Thread-safe: every call opens its own connection."""

    def __init__(
        self, settings: Settings | None = None, on_incomplete: Callable[[str], None] | None = None
    ) -> None:
        """`on_incomplete` is called with the reason whenever ACLs may have hidden results."""
        self._on_incomplete = on_incomplete
        self.settings = settings or Settings()
        self._connector = Connector(self.settings)
        self.url = self._connector.url
        #: The agent's URL, or the path of its Unix socket.
        self.place = self._connector.place

    def close(self) -> None:
        """Make all requests raise `AgentUnreachable`, also those that wait in other threads."""
        self._connector.close()

    @property
    def is_closed(self) -> bool:
        return self._connector.is_closed

    def get(self, path: str, parameters: Mapping[str, Any] | None = None, **more: Any) -> Response:
        return self.request("GET", path, parameters, **more)

    def put(self, path: str, parameters: Mapping[str, Any] | None = None, **more: Any) -> Response:
        return self.request("PUT", path, parameters, **more)

    def delete(
        self, path: str, parameters: Mapping[str, Any] | None = None, **more: Any
    ) -> Response:
        return self.request("DELETE", path, parameters, **more)

    def request(
        self,
        method: str,
        path: str,
        parameters: Mapping[str, Any] | None = None,
        *,
        body: bytes | BinaryIO | None = None,
        json_body: Any = None,
        headers: Mapping[str, str] | None = None,
        accept: Sequence[int] = (200,),
        timeout: float | None = None,
    ) -> Response:
        """Send one request and return the complete response. A file as `body` is streamed.

        In `parameters`, None or False omits a name, True sends it without a value, and a list
        repeats it. `headers` are added to those of every request. `accept` lists the statuses that
        are not errors. `timeout` is in seconds; with None, a read with the parameter `index` times
        out soon after its `wait`, and any other request waits without limit.
        After 429 with `Retry-After` the request has had no effect. It is repeated within `timeout`
        and `RETRY_S`, unless its body is a file. Raises `ApiError` and `AgentUnreachable`.
        """
        if json_body is not None:
            body = json.dumps(json_body).encode()
        if timeout is None and method == "GET" and parameters and "index" in parameters:
            wait = parameters.get("wait") or f"{FOLLOW_S}s"
            timeout = _blocking_timeout_s(str(wait))
            if parameters["index"]:  # the agent's default may be longer than ours
                parameters = {**parameters, "wait": wait}
        target = self._target(method, path, parameters)
        may_repeat = 429 not in accept and isinstance(body, bytes | None)
        ends_s = time.monotonic() + min(RETRY_S, timeout or RETRY_S)
        while True:
            with self._connector.send(method, target, timeout, body, headers) as raw:
                received = {name.lower(): value for name, value in raw.getheaders()}
                response = Response(raw.status, received, raw.read())
            pause_s = _asked_pause_s(response) if may_repeat else 0
            if not 0 < pause_s < ends_s - time.monotonic():
                break
            time.sleep(pause_s)
        if response.status not in accept:
            status, text = response.status, response.text
            is_lost = is_write(method, target) and not is_refusal(status, received)
            raise ApiError(status, text, headers=received, lost_write=path if is_lost else "")
        if self._on_incomplete is not None and response.incomplete:
            self._on_incomplete(response.incomplete)
        return response

    def stream(
        self,
        path: str,
        parameters: Mapping[str, Any] | None = None,
        *,
        chunk_bytes: int = 65536,
        timeout: float | None = None,
    ) -> Iterator[bytes]:
        """GET a response in chunks, as they arrive; `timeout` applies to each chunk."""
        with self._connector.send("GET", self._target("GET", path, parameters), timeout) as raw:
            if raw.status != 200:
                text = raw.read().decode("utf-8", "replace")
                headers = {name.lower(): value for name, value in raw.getheaders()}
                raise ApiError(raw.status, text, headers=headers)
            while chunk := raw.read1(chunk_bytes):
                yield chunk

    def follow(
        self,
        path: str,
        parameters: Mapping[str, Any] | None = None,
        *,
        accept: Sequence[int] = (200,),
        on_failure: Callable[[RegistryError, float], None] | None = None,
    ) -> Iterator[Response]:
        """Yield the response to a GET now and after every change, without end.

        If the agent is unreachable or has no leader, `follow` retries until it answers. Before each
        pause it calls `on_failure` with the error and the pause in seconds. It always yields the
        first response after a failure, and may yield a response without a change. Raises `ApiError`
        for requests that can never succeed.
        """
        index = 0
        failures = 0
        while True:
            waiting = {"index": index or None, "wait": None}
            try:
                answer = self.get(path, {**(parameters or {}), **waiting}, accept=accept)
            except (AgentUnreachable, ApiError) as error:
                _pause_after(error, failures, on_failure)
                failures += 1
                index = 0  # start over, because the state's index may be lower after an outage
                continue
            failures = 0
            # Start over if the index went down, because the state was replaced. Otherwise use at
            # least 1, because a read with index 0 does not block.
            is_older = answer.index < index
            is_new = answer.index != index
            index = 0 if is_older else max(1, answer.index)
            if is_new:
                yield answer

    def events(
        self,
        topics: Sequence[str],
        *,
        after: str = "",
        on_failure: Callable[[RegistryError, float], None] | None = None,
    ) -> Iterator[StreamEvent]:
        """Yield the events of `/v1/stream` for these topics, without end.

        The stream starts with the complete data, or after the event with the id `after`. If the
        connection breaks, the next one continues after the last "ready". Failures are handled as in
        `follow`.
        """
        failures = 0
        while True:
            parameters = {"topic": list(topics), "index": after or None}
            try:
                chunks = self.stream("/v1/stream", parameters, timeout=EVENTS_TIMEOUT_S)
                for event in read_events(chunks):
                    if event.kind == "ready":
                        after = event.id
                        failures = 0
                    yield event
                raise AgentUnreachable("GET", f"{self.url}/v1/stream", "the agent ended the stream")
            except (AgentUnreachable, ApiError) as error:
                _pause_after(error, failures, on_failure)
                failures += 1

    def _target(self, method: str, path: str, parameters: Mapping[str, Any] | None) -> str:
        pairs = _pairs(parameters or {})
        if self.settings.datacenter:
            pairs.append(("dc", self.settings.datacenter))
        namespace = self.settings.namespace or environment("NAMESPACE")
        scope = (("ns", namespace), ("partition", environment("PARTITION")))
        pairs += [(name, value) for name, value in scope if value not in ("", "default")]
        # `stale` and `consistent` exclude each other.
        consistent = (parameters or {}).get("consistent")
        if self.settings.stale and method == "GET" and not consistent:
            pairs.append(("stale", ""))
        if not pairs:
            return path
        pairs.sort(key=itemgetter(0))  # so that URLs in errors match those of other clients
        return f"{path}?{urlencode(pairs, encoding='utf-8', errors='surrogateescape')}"

    # Shortcuts for examples and plugins.

    def kv_get(self, key: str) -> bytes | None:
        """The value of a key, None if it does not exist."""
        response = self.get(key_path("/v1/kv", key), {"raw": True}, accept=(200, 404))
        return response.body if response.status == 200 else None

    def kv_put(self, key: str, value: bytes, *, cas: int | None = None, flags: int = 0) -> bool:
        """Write a key. Returns False if `cas` is not its current ModifyIndex."""
        parameters = {"cas": cas, "flags": flags or None}
        return bool(self.put(key_path("/v1/kv", key), parameters, body=value).json())

    def kv_delete(self, key: str, *, recurse: bool = False) -> bool:
        return bool(self.delete(key_path("/v1/kv", key), {"recurse": recurse}).json())

    def kv_list(self, prefix: str) -> list[dict[str, Any]]:
        """The entries below a prefix in the API's format (Value in base64), sorted by key."""
        response = self.get(key_path("/v1/kv", prefix), {"recurse": True}, accept=(200, 404))
        return response.json() or []


def _blocking_timeout_s(wait: str) -> float:
    """Return the timeout of a blocking read. An agent adds up to a sixteenth to `wait`."""
    from registry.values.text.durations import parse_duration  # most commands start without it

    try:
        wait_s = parse_duration(wait) / 1e9
    except ValueError:  # the agent reports it
        wait_s = 0
    return (wait_s if wait_s > 0 else FOLLOW_S) * 17 / 16 + FOLLOW_MARGIN_S


def _asked_pause_s(response: Response) -> float:
    """Return the `Retry-After` of a 429 response plus some jitter, or 0 for other responses."""
    seconds = response.headers.get("retry-after", "")
    is_refusal = response.status == 429 and seconds.isdecimal()
    return float(seconds) * random.Random().uniform(1, 1.5) if is_refusal else 0


def _pause_after(
    error: AgentUnreachable | ApiError,
    failures: int,
    on_failure: Callable[[RegistryError, float], None] | None,
) -> None:
    """Sleep before the next attempt. Raises `error` if a retry cannot help."""
    if isinstance(error, ApiError) and not error.is_transient:
        raise error
    pause_s = retry_pause_s(failures, random.Random())
    if on_failure is not None:
        on_failure(error, pause_s)
    time.sleep(pause_s)


def _pairs(parameters: Mapping[str, Any]) -> list[tuple[str, str]]:
    pairs: list[tuple[str, str]] = []
    for name, value in parameters.items():
        for item in value if isinstance(value, list | tuple) else [value]:
            if item is None or item is False:
                continue
            pairs.append((name, "" if item is True else str(item)))
    return pairs
