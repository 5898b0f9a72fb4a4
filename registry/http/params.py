"""Reads query parameters, consistency modes, blocking options and JSON bodies of requests.

The error texts are Consul's (compatibility.md, section 1.1).
"""

from __future__ import annotations

import json
import math
import random
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote_to_bytes

import msgspec

from registry.goflags import BOOLEANS
from registry.http.api import ApiRequest, ApiResponse, HttpError, Parameters, json_response
from registry.http.cache_control import CacheControl
from registry.state.base import Query, ReadOptions, ReadResult
from registry.values.durations import parse_duration
from registry.values.quote import quote

U64_MAX = (1 << 64) - 1

#: A blocking read waits up to 1/16 longer, chosen at random, so that clients that started together
#: do not all return at the same time.
JITTER_FRACTION = 16

NO_NAMESPACES = "Namespaces are a Consul Enterprise feature"
NO_PARTITIONS = "Partitions are a Consul Enterprise feature"
#: Parameters for features that are not supported, and the reason in the error text.
ABSENT_PARAMETERS: Mapping[str, str] = {
    "ns": NO_NAMESPACES,
    "partition": NO_PARTITIONS,
    "peer": "cluster peering is not part of this registry",
    "sg": "Sameness groups are a Consul Enterprise feature",
}
_ABSENT_HEADERS: Mapping[str, tuple[str, str]] = {
    "x-consul-namespace": ("X-Consul-Namespace", NO_NAMESPACES),
    "x-consul-partition": ("X-Consul-Partition", NO_PARTITIONS),
}
NO_PATH = "No path to datacenter"

CONSISTENCY_NAMES = {"default": "leader", "stale": "stale", "consistent": "consistent"}

_BAD_ESCAPE = re.compile(rb"%(?![0-9a-fA-F]{2})")
_SURROGATES = re.compile("[\ud800-\udfff]")

NO_PARAMETERS = Parameters([])


def parse_query(raw: bytes) -> Parameters:
    """Decode the query string. Raise `ValueError` for an invalid `%` escape."""
    if not raw:
        return NO_PARAMETERS
    if b"%" in raw and _BAD_ESCAPE.search(raw):
        raise ValueError("invalid URL escape in the query string")
    pairs = []
    for part in raw.replace(b";", b"&").split(b"&"):
        if part:
            name, _, value = part.partition(b"=")
            pairs.append((_unescaped(name).decode("utf-8", "replace"), _unescaped(value)))
    return Parameters(pairs)


def _unescaped(raw: bytes) -> bytes:
    if b"+" in raw:
        raw = raw.replace(b"+", b" ")
    return unquote_to_bytes(raw) if b"%" in raw else raw


def parse_uint(text: str) -> int:
    """Parse an unsigned 64-bit decimal number. Raise `ValueError` with Consul's text."""
    if not (text.isascii() and text.isdigit()):
        raise ValueError(f"strconv.ParseUint: parsing {quote(text)}: invalid syntax")
    number = int(text) if len(text) < 40 else U64_MAX + 1
    if number > U64_MAX:
        raise ValueError(f"strconv.ParseUint: parsing {quote(text)}: value out of range")
    return number


def parse_bool(text: str) -> bool:
    """Parse a boolean as Go does. Raise `ValueError` with Consul's text."""
    if text not in BOOLEANS:
        raise ValueError(f"strconv.ParseBool: parsing {quote(text)}: invalid syntax")
    return BOOLEANS[text]


def token(request: ApiRequest) -> str:
    """Return `?token=`, `X-Consul-Token`, `Authorization: Bearer` or the agent's token."""
    if found := request.query.get("token"):
        return found
    if found := request.headers.get("x-consul-token", ""):
        return found
    words = request.headers.get("authorization", "").split()
    if len(words) > 1 and words[0].lower() == "bearer":
        return words[1]
    return request.agent.config.acl.tokens.default


def refuse_namespace(request: ApiRequest) -> None:
    """Raise `HttpError` 400 if the request names a namespace, partition, sameness group or peer."""
    # Runs for every request; most have neither such headers nor parameters.
    if not _ABSENT_HEADERS.keys().isdisjoint(request.headers):
        for name, (shown, reason) in _ABSENT_HEADERS.items():
            if request.headers.get(name):
                raise HttpError(400, f'Bad request: Invalid header: "{shown}" - {reason}')
    if request.query is NO_PARAMETERS:
        return
    for name, reason in ABSENT_PARAMETERS.items():
        if request.query.get(name):
            raise HttpError(400, f'Bad request: Invalid query parameter: "{name}" - {reason}')


def datacenter(request: ApiRequest) -> str:
    """Switch the request to the datacenter in `?dc=`, if any. Return the name of its datacenter.

    Raise `HttpError` 500 if the datacenter is unknown.
    """
    if asked := request.query.get("dc"):
        switch_datacenter(request, asked)
    return request.agent.datacenter


def switch_datacenter(request: ApiRequest, name: str) -> None:
    """Switch the request to another datacenter: its handler then uses an agent with that backend.

    Raise `HttpError` 500 if the datacenter is unknown. Names are lower-case; other spellings are
    unknown.
    """
    if name == request.agent.datacenter:
        return
    agent = request.agent.elsewhere(name)
    if agent is None:
        raise HttpError(500, NO_PATH)
    request.agent = agent
    if request.cached is not None and request.cache is not None:
        request.cache.attach(request)


def read_options(request: ApiRequest) -> ReadOptions:
    """Return the read options of the request. Raise `HttpError` if they are invalid."""
    query = request.query
    if query is NO_PARAMETERS and "cache-control" not in request.headers:
        # Fast path for the usual request, with the same result as below.
        return _usual_options(request)
    mode, max_stale_ns = consistency_of(request)
    min_index, wait_ms = wait_of(request)
    home = datacenter(request)
    return ReadOptions(
        datacenter=home,
        mode=mode,
        max_stale_ms=max_stale_ns // 1_000_000 if mode == "stale" and max_stale_ns > 0 else None,
        min_index=min_index,
        wait_ms=wait_ms if min_index else 0,
    )


def _usual_options(request: ApiRequest) -> ReadOptions:
    if request.agent.config.discovery_max_stale_ns > 0 and _discovers(request.path):
        return ReadOptions(
            datacenter=request.agent.datacenter,
            mode="stale",
            max_stale_ms=request.agent.config.discovery_max_stale_ns // 1_000_000,
        )
    return ReadOptions(datacenter=request.agent.datacenter)


def _discovers(path: str) -> bool:
    return path.startswith(("/v1/catalog", "/v1/health"))


def consistency_of(request: ApiRequest) -> tuple[str, int]:
    """Return the consistency mode and the maximum age in ns (0: any age). Raise `HttpError`."""
    query, config = request.query, request.agent.config
    stale, consistent, max_stale_ns = "stale" in query, "consistent" in query, 0
    cached = "cached" in query and config.http_config.use_cache
    if text := query.get("max_stale"):
        try:
            max_stale_ns = parse_duration(text)
        except ValueError:
            raise HttpError(400, f"Invalid max_stale value {quote(text)}") from None
        stale = stale or max_stale_ns > 0
    chosen = stale or consistent or cached or "leader" in query
    if not chosen and config.discovery_max_stale_ns > 0 and _discovers(request.path):
        stale, max_stale_ns = True, config.discovery_max_stale_ns
    if stale and consistent:
        raise _conflict("stale")
    if consistent and cached:
        raise _conflict("cached")
    CacheControl.read(request.headers.get("cache-control", ""))  # raises if the header is invalid
    return ("consistent" if consistent else "stale" if stale else "default"), max_stale_ns


def _conflict(mode: str) -> HttpError:
    return HttpError(400, f"Cannot specify ?{mode} with ?consistent, conflicting semantics.")


def wait_of(request: ApiRequest) -> tuple[int, int]:
    """Return `?index=` (0: do not block) and the time to block in ms, including jitter."""
    config, wait_ns, min_index = request.agent.config, 0, 0
    if text := request.query.get("wait"):
        try:
            wait_ns = parse_duration(text)
        except ValueError:
            raise HttpError(400, "Invalid wait time") from None
    if text := request.query.get("index"):
        try:
            min_index = parse_uint(text)
        except ValueError:
            raise HttpError(400, "Invalid index") from None
    if wait_ns <= 0:
        wait_ns = config.default_query_time_ns
    wait_ns = min(wait_ns, config.max_query_time_ns)
    return min_index, jittered_ms(wait_ns)


def jittered_ms(wait_ns: int) -> int:
    """Convert a wait to ms, rounded up, and add the random part."""
    return math.ceil((wait_ns + random.uniform(0, wait_ns / JITTER_FRACTION)) / 1_000_000)


def read_response(request: ApiRequest, query: Query, meta: ReadResult, value: Any) -> ApiResponse:
    """Return `value` as JSON with all headers of a read."""
    response = json_response(value, meta)
    response.headers.extend(read_headers(request, query, meta))
    return response


def read_headers(request: ApiRequest, query: Query, meta: ReadResult) -> list[tuple[str, str]]:
    """Return `X-Consul-Effective-Consistency`, `X-Cache` and `Age`, if they apply."""
    headers = []
    if query.tells_consistency:
        headers.append(("X-Consul-Effective-Consistency", CONSISTENCY_NAMES[meta.mode]))
    if request.cached is not None:
        headers.extend(request.cached.headers())
    return headers


def decode_json(request: ApiRequest, body: bytes) -> Any:
    """Decode the JSON value at the start of `body`. Return None if the body is blank.

    Text after the value is ignored. Raise `HttpError` 400 if there is no valid value.
    """
    if not body or body.isspace():
        return None
    try:
        return msgspec.json.decode(body)
    except RecursionError:
        raise HttpError(400, "Request decode failed: nested too deeply") from None
    except (msgspec.DecodeError, UnicodeDecodeError):
        return _decode_leniently(body)


def _decode_leniently(body: bytes) -> Any:
    """Decode JSON that the strict decoder rejects but Consul accepts.

    That is text after the value, and invalid UTF-8 and unpaired surrogates, which become U+FFFD.
    """
    try:
        text = body.decode("utf-8", "replace").lstrip(" \t\r\n")
        value, _ = _LENIENT.raw_decode(text)
    except (ValueError, RecursionError) as problem:
        raise HttpError(400, f"Request decode failed: {problem}") from None
    return _without_surrogates(value) if b"\\u" in body else value


def _no_constant(name: str) -> Any:
    raise ValueError(f"invalid character '{name[0]}' looking for beginning of value")


_LENIENT = json.JSONDecoder(parse_constant=_no_constant)


def _without_surrogates(value: Any) -> Any:
    if isinstance(value, str):
        return _SURROGATES.sub("�", value)
    if isinstance(value, list):
        return [_without_surrogates(item) for item in value]
    if isinstance(value, dict):
        return {_without_surrogates(key): _without_surrogates(item) for key, item in value.items()}
    return value
