"""The target of a request: its datacenter, its read options and `?cached`.

The pipeline resolves the target from the parameters that the operation declares, before the handler
runs. The handler only gets the caller in that datacenter, so it cannot use another by mistake.

Errors come in this order: namespaces, consistency, blocking, the handler's own parameters and
body. An unknown datacenter fails last, with the first read or write.
"""

import logging
import math
import random
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping
from contextlib import asynccontextmanager

from msgspec.structs import replace

from registry.agent.extensions import agent_hook
from registry.config.definition_rules import fits_dns
from registry.enums import Access, ReadMode, Resource
from registry.http.api import ApiRequest, HttpError
from registry.http.operations import Operation, Parameter
from registry.http.requests.cache_control import parse_cache_control
from registry.http.requests.params import (
    ABSENT,
    CACHE_CONTROL,
    CACHED,
    CONFLICTING_MODES,
    CONSISTENT,
    DATACENTER,
    DRY_RUN,
    INDEX,
    KNOWN_DATACENTER,
    LEADER,
    MAX_STALE,
    NO_NAMESPACES,
    NO_PARTITIONS,
    NO_PATH,
    READ,
    REASON,
    STALE,
    WAIT,
)
from registry.http.responses.errors import accepted, to_error
from registry.runtime.log_limiter import LogLimiter
from registry.state.acl.tables import AclCommand
from registry.state.base import WOULD_SUCCEED, Command, ReadOptions, Refused, WriteOrigin
from registry.values.catalog import NO_DEFINITION, Check
from registry.values.fields.absent_features import DEFAULT_SCOPE

#: A blocking read waits up to 1/16 longer, chosen at random, so that clients that started together
#: do not all return at the same time.
JITTER_FRACTION = 16

_ABSENT_HEADERS: Mapping[str, tuple[str, str]] = {
    "x-consul-namespace": ("X-Consul-Namespace", NO_NAMESPACES),
    "x-consul-partition": ("X-Consul-Partition", NO_PARTITIONS),
}
_ABSENT_NAMES = frozenset(parameter.name for parameter in ABSENT)

#: The request headers that `resolve` looks at.
TARGET_HEADERS = frozenset((*_ABSENT_HEADERS, CACHE_CONTROL.name.lower()))

#: The query parameters that `resolve` looks at: `?stale` and `?consistent`, and then the others.
_MODE_NAMES = frozenset((STALE.name, CONSISTENT.name))
_TARGET_NAMES = _ABSENT_NAMES | {each.name for each in (DATACENTER, MAX_STALE, INDEX, WAIT, CACHED)}

#: Endpoints to which `discovery_max_stale` applies.
_DISCOVERY = ("/v1/catalog", "/v1/health")


def resolve(request: ApiRequest, forms: tuple[Operation, ...]) -> ApiRequest:
    """Return a copy of the request with `?dc=`, the read options and `?cached` applied.

    The given request has the defaults: the agent's own datacenter and the default consistency mode.
    Raises `HttpError` if a parameter is invalid.
    """
    agent = request.agent
    names = request.query.names
    is_plain = _TARGET_NAMES.isdisjoint(names) and TARGET_HEADERS.isdisjoint(request.headers)
    if is_plain and not agent.config.discovery_max_stale_ns:
        if _MODE_NAMES.isdisjoint(names):
            return request
        is_stale = STALE.of(request)
        if is_stale != CONSISTENT.of(request) and CONSISTENT in _declared(forms, request.argument):
            options = replace(request.options, mode="stale" if is_stale else "consistent")
            return replace(request, options=options)
    if forms and forms[0].is_namespaced:
        _validate_no_namespace(request)
    declared = _declared(forms, request.argument)
    if DATACENTER in declared:
        request = in_datacenter(request, DATACENTER.of(request))
    elif KNOWN_DATACENTER in declared:
        there = in_datacenter(request, KNOWN_DATACENTER.of(request))
        request = there if there.caller.has_path else request
    options = parse_options(request, declared)
    is_cached = request.caller.has_path and CACHED in declared and _is_cached(request)
    return replace(request, options=options, is_cached=is_cached)


def _declared(forms: tuple[Operation, ...], argument: str) -> tuple[Parameter, ...]:
    """Return the parameters that the route declares for this request.

    A route may have several operations. If the path of one ends in fixed text, such as `/execute`,
    and `argument` does too, use that operation. Otherwise combine those without a fixed ending.
    """
    declared: tuple[Parameter, ...] = ()
    for form in forms:
        if not form.path or not isinstance(end := form.path[-1], str):
            declared += form.parameters
        elif argument.endswith(end):
            return form.parameters
    return declared


def _validate_no_namespace(request: ApiRequest) -> None:
    """Raise `HttpError` 400 if the request names a namespace, partition, sameness group or peer."""
    if not _ABSENT_HEADERS.keys().isdisjoint(request.headers):
        for name, (header, reason) in _ABSENT_HEADERS.items():
            if request.headers.get(name, "") not in ("", DEFAULT_SCOPE):
                raise HttpError(400, f'Bad request: Invalid header: "{header}" - {reason}')
    if not _ABSENT_NAMES.isdisjoint(request.query.names):
        for parameter in ABSENT:
            if parameter.text_of(request) not in parameter.schema["enum"]:
                raise parameter.errors[0].error()


# The datacenter


def in_datacenter(request: ApiRequest, name: str) -> ApiRequest:
    """Return the request with its caller in another datacenter; "" keeps the current one.

    The name may have any letter case, as in the agent's setting.
    """
    name = name.lower()
    if not name or name == request.caller.datacenter:
        return request
    options = replace(request.options, datacenter=name)
    return replace(request, caller=request.caller.in_datacenter(name), options=options)


def validate_datacenter(request: ApiRequest) -> None:
    """Raise `HttpError` 500 for an unknown datacenter now, not with the first read or write."""
    if not request.caller.has_path:
        raise NO_PATH.error()


# Read options


def parse_options(request: ApiRequest, declared: tuple[Parameter, ...] = READ) -> ReadOptions:
    """Return the read options. Raise `HttpError` 400 if they are invalid."""
    mode: ReadMode
    mode, max_stale_ns = _consistency(request) if CONSISTENT in declared else ("default", 0)
    wait_ns, index = (WAIT.of(request), INDEX.of(request)) if INDEX in declared else (0, 0)
    return ReadOptions(
        datacenter=request.caller.datacenter,
        mode=mode,
        max_stale_ms=max_stale_ns // 1_000_000 if max_stale_ns > 0 else None,
        min_index=index or 0,
        wait_ms=blocking_ms(request, wait_ns) if index else 0,
    )


def _consistency(request: ApiRequest) -> tuple[ReadMode, int]:
    """Return the consistency mode and the maximum age in ns (0: any age)."""
    max_stale_ns = MAX_STALE.of(request) or 0
    stale = max_stale_ns > 0 or STALE.of(request)
    consistent = CONSISTENT.of(request)
    if consistent and (stale or _is_cached(request)):
        raise CONFLICTING_MODES.error("stale" if stale else "cached")
    if header := CACHE_CONTROL.text_of(request):
        parse_cache_control(header)  # raises if the header is invalid
    if stale or consistent:
        return "stale" if stale else "consistent", max_stale_ns
    default_ns = request.agent.config.discovery_max_stale_ns
    may_be_stale = default_ns > 0 and request.path.startswith(_DISCOVERY)
    if may_be_stale and not LEADER.of(request) and not _is_cached(request):
        return "stale", default_ns
    return "default", 0


def _is_cached(request: ApiRequest) -> bool:
    return CACHED.of(request) and request.agent.config.http_config.use_cache


def blocking_ms(request: ApiRequest, wait_ns: int | None) -> int:
    """Return the time to block for a `?wait=`, with the agent's default, maximum and jitter."""
    config = request.agent.config
    if wait_ns is None or wait_ns <= 0:
        wait_ns = config.default_query_time_ns
    wait_ns = min(wait_ns, config.max_query_time_ns)
    return math.ceil((wait_ns + random.uniform(0, wait_ns / JITTER_FRACTION)) / 1_000_000)


# Writes


async def write[T](request: ApiRequest, command: Command[T]) -> T:
    """Run a command in the request's datacenter. Raise `HttpError` if it is rejected."""
    if command.origin is None and isinstance(command, AclCommand):
        command = replace(command, origin=origin_of(request, ""))
    result = await request.caller.write(command)
    if isinstance(result, Refused):
        raise to_error(result)
    return result


#: Most warnings per response, and most characters in each, because proxies limit header sizes.
_WARNINGS_MAX, _WARNING_LENGTH_MAX = 8, 300


async def warning_headers(request: ApiRequest, checks: Iterable[Check]) -> list[tuple[str, str]]:
    """Return `X-Registry-Warning` headers for checks that the request has just registered."""
    if not (defined := [each for each in checks if each.definition != NO_DEFINITION]):
        return []
    agent = request.agent
    texts = []
    for extension in agent.plugins.from_features(agent_hook, agent.config):
        for warnings_of in extension.check_warnings:
            texts += await warnings_of(request.caller, defined)
    return [
        ("X-Registry-Warning", text.encode("unicode_escape").decode()[:_WARNING_LENGTH_MAX].strip())
        for text in texts[:_WARNINGS_MAX]
    ]


def write_or_try[T](request: ApiRequest, command: Command[T]) -> Awaitable[T | None]:
    """Like `write`, and record the author. With `?dry-run`, only validate, and return None."""
    command = with_origin(request, command)
    return _try(request, command) if DRY_RUN.of(request) else write(request, command)


async def _try[T](request: ApiRequest, command: Command[T]) -> T | None:
    origin = replace(command.origin or WriteOrigin(), is_dry_run=True)
    result = await request.caller.write(replace(command, origin=origin))
    return None if result == WOULD_SUCCEED else accepted(result)


@asynccontextmanager
async def denial_first(
    request: ApiRequest, resource: Resource, name: str, access: Access
) -> AsyncIterator[None]:
    """If the block raises `HttpError` and the token lacks this permission, raise a denial instead.

    Consul reports errors in this order. If the block succeeds, the server checks the token later.
    """
    try:
        yield
    except HttpError:
        (await request.caller.permissions()).validate(resource, name, access)
        raise


def with_origin[C: Command](request: ApiRequest, command: C) -> C:
    """Return the command with the client's address, identity and `?reason=`.

    Raise `HttpError` 400 if the reason is too long.
    """
    return replace(command, origin=origin_of(request, REASON.of(request) or ""))


def origin_of(request: ApiRequest, reason: str) -> WriteOrigin:
    """Return who is writing: the client's address, its reason, and this agent's node."""
    return WriteOrigin(request.client[0], reason, via=request.agent.node_name)


_name_warnings = LogLimiter(period_s=1.0)


def warn_unless_in_dns(*names: str) -> None:
    """Log a warning for the first of these names that breaks the length limits of DNS."""
    name = next((each for each in names if each and not fits_dns(each)), None)
    if name and _name_warnings.allows():
        text = "a name cannot be found in DNS, as a part is empty or too long: name=%.300r"
        logging.getLogger("registry.agent").warning(text, name)
