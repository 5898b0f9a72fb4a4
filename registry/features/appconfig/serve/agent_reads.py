"""Reads and renders configurations on an agent, once for all requests that ask for the same.

The agent keeps a live copy (a view) of each configuration's sources; see
`registry/agent/views/DESIGN.md`. Blocking reads wait on the view, and it still answers while the
servers are unreachable. A view contains no secret values. They are fetched for each rendering,
which is then not cached. Its ETag comes from the masked rendering, so that the ETag cannot confirm
a guessed secret.
"""

import time
import zlib
from bisect import bisect_left
from collections.abc import Callable, Collection, Hashable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from registry.agent.views.renderings import Renderings
from registry.appconfig.documents.sources import Source, Style
from registry.appconfig.output.document import Written, as_document
from registry.errors import InvalidInput, Unavailable
from registry.features.appconfig.rollout.storage import place_hash
from registry.features.appconfig.serve.directory_start import DirectoryStart
from registry.features.appconfig.serve.instance_lookup import is_loopback
from registry.features.appconfig.serve.report_outbox import Outbox, known_node
from registry.features.appconfig.serve.sources_query import ReadSources, Selection, Served
from registry.features.appconfig.tables.permissions import folder_of
from registry.features.appconfig.tables.secrets import ReadSecrets
from registry.http.api import ApiRequest, ApiResponse
from registry.http.cache.coalesced_read import CoalescedRead
from registry.http.reads import ask
from registry.http.subjects import of_key
from registry.runtime.background import in_background
from registry.runtime.sandbox import in_sandbox
from registry.state.base import ReadOptions, ReadResult

WARNING_HEADER: Final = "X-Registry-Warning"

#: The memory limit for the renderings that an agent caches.
CACHE_BYTES_MAX: Final = 32 << 20
_ENTRY_BYTES: Final = 1024

#: How long a failed rendering is cached. It is retried, since the failure may only mean that the
#: host killed the sandbox.
FAILURE_KEPT_S: Final = 60.0

#: How long a canary's read waits for its own view to catch up with the other instances' view.
_CATCH_UP_MS: Final = 1000

#: The most attempts to render a configuration. An attempt fails if a secret is removed between
#: reading the sources and reading the secret.
_READINGS_MAX: Final = 3


_NOT_APPROVED: Final = (
    "{app} needs approval for its changes, but not for the profiles {profiles} together: list "
    '"{profiles}" under `approval` in registry.yaml, or name the instance that reads'
)
_NOT_IN_DIRECTORY: Final = (
    "there is no configuration for %s: this agent's -release-dir has no valid files for it. "
    "`registry status` lists the errors"
)


class Rendering(msgspec.Struct, frozen=True):
    """The body of a response: the configuration with status 200, otherwise the error's text."""

    status: int
    body: bytes
    etag: str = ""  # a weak ETag, since the API may indent or compress the body
    digest: str = ""
    masked: Sequence[str] = ()  # the ids of the secrets that are masked in the body
    has_secrets: bool = False  # whether the body reveals a secret


class Reading(msgspec.Struct, frozen=True):
    result: ReadResult[Served]
    rendering: Rendering
    #: The successful response, if it was built once for several equal blocking requests.
    response: ApiResponse | None = None

    @property
    def index(self) -> int:
        return self.result.index

    @property
    def warning_headers(self) -> list[tuple[str, str]]:
        """The header with the answer's warning, if it has one."""
        text = self.result.value.warning
        return [(WARNING_HEADER, text.encode("ascii", "backslashreplace").decode())] if text else []

    def matches(self, etags: Collection[str]) -> bool:
        """Whether the rendering's ETag is in `etags`, given without `W/` (RFC 9110, 13.1.2)."""
        return self.rendering.status == 200 and (self.rendering.etag[2:] in etags or "*" in etags)


class Form(NamedTuple):
    """How to render a response: with `function(sources, argument)` in the sandbox, or as a file."""

    function: Callable[[list[Source], Any], Written] = as_document
    argument: Hashable = Style()
    is_masked: bool = False
    file: str = ""
    #: Builds one response that all waiting requests with an equal form share.
    respond: Callable[[Reading], ApiResponse] | None = None


async def read_configuration(
    request: ApiRequest,
    selection: Selection,
    form: Form,
    *,
    reports: bool = True,
    etags: Collection[str] = (),
) -> Reading:
    """Return a configuration, and report that its instance has fetched it.

    The read blocks if the request has an index. With `etags`, it returns early only if the content
    or the release number has changed.
    """
    agent = request.agent
    options = request.options
    renderer = agent.part(Renderer)
    reports = reports and bool(selection.instance) and not form.is_masked and request.caller.is_home

    def is_news(reading: Reading) -> bool:
        result = reading.result
        status = reading.rendering.status
        if etags and status == 200:
            return not reading.matches(etags) or result.value.release_index > options.min_index
        return result.index > options.min_index or status == 403

    # False if a rollout has moved the instance to another release than `query` reads.
    def applies(reading: Reading) -> bool:
        return _narrower(request, selection, query, reading.result.value) is None

    def ends_wait(reading: Reading) -> bool:
        return is_news(reading) or not applies(reading)

    if request.subjects is not None:
        prefixes = [*selection.prefixes, *([folder_of(selection.app)] if form.file else ())]
        request.declare(each for prefix in prefixes for each in of_key(prefix, is_prefix=True))
    if agent.config.release_dir:
        await agent.part(DirectoryStart).wait(request.caller)
    wait = CoalescedRead(request, options, form)
    query, reading = await renderer.current(request, selection, form, options.min_index)
    while not (wait.is_over or is_news(reading)):
        # Report the fetch before blocking. The client may have got this version from another agent.
        if reports and reading.index == options.min_index:
            _report(request, selection, form, reading)
        render = partial(renderer.for_group, request, query, form)
        news = await wait.next_result(query, reading.index, render, ends_wait)
        if news is not None and applies(news):
            reading = news
            break
        known_index = 0 if wait.is_over else options.min_index
        query, reading = await renderer.current(request, selection, form, known_index)
    if reports:
        _report(request, selection, form, reading)
    # A masked read is how a person looks at a configuration.
    if reading.result.value.needs_report and not (selection.instance or form.is_masked):
        text = _NOT_APPROVED.format(app=selection.app, profiles=",".join(selection.profiles))
        return Reading(reading.result, Rendering(422, text.encode()))
    if agent.config.release_dir and reading.rendering.status == 404 and not form.file:
        return Reading(reading.result, Rendering(404, (_NOT_IN_DIRECTORY % selection.app).encode()))
    return reading


def _report(request: ApiRequest, selection: Selection, form: Form, reading: Reading) -> None:
    if reading.rendering.status == 200:
        digest = "" if form.file else reading.rendering.digest
        release = reading.result.value.release
        request.agent.part(Outbox).fetched(request, selection, release, digest, reading.index)


def _narrower(
    request: ApiRequest, selection: Selection, query: ReadSources, served: Served
) -> ReadSources | None:
    """Return the query for the release that a rollout gives this instance; None if `query` fits."""
    if not (selection.instance and served.pinned and request.caller.is_home):
        return None
    node = known_node(request.agent, selection)
    wanted = place_hash(node, selection.instance)
    pin = next((number for number, hashes in served.pinned.items() if _has(hashes, wanted)), 0)
    if pin == query.pin:
        return None
    return replace(query, pin=pin) if node else _own_query(request, selection, query)


def _has(hashes: tuple[int, ...], wanted: int) -> bool:
    at = bisect_left(hashes, wanted)
    return hashes[at : at + 1] == (wanted,)


def _own_query(request: ApiRequest, selection: Selection, shared: ReadSources) -> ReadSources:
    """Return a query in which the servers choose the release, as the instance's node is unknown."""
    return replace(
        shared,
        pin=0,
        instance=selection.instance,
        node=request.agent.node_name,
        is_node_guessed=True,
        is_loopback=is_loopback(request.client[0]),
    )


class _Until(NamedTuple):
    """Makes a cached rendering expire at a given time."""

    end_s: float

    def use(self) -> bool:
        return time.monotonic() < self.end_s


#: A rendering and its size in bytes. The size is None if the rendering must not be cached.
_Made = tuple[Rendering | None, int | None]


class Renderer:
    """Renders configurations for one agent, and caches the results by their content."""

    def __init__(self) -> None:
        # Let one rendering fill the whole cache. Large renderings are the most costly to repeat,
        # and each blocking request needs the current rendering.
        self._kept = Renderings[Hashable, Rendering | None](CACHE_BYTES_MAX, share_max=1)

    async def current(
        self, request: ApiRequest, selection: Selection, form: Form, known_index: int
    ) -> tuple[ReadSources, Reading]:
        """Read and render a configuration without blocking. Also return the query that was used.

        `known_index` is the index of the client's blocking request, or 0.
        """
        options = replace(request.options, min_index=known_index, wait_ms=0)
        query = ReadSources(app=selection.app, profiles=selection.profiles, file=form.file)
        result = await ask(request, query, options)
        while narrower := _narrower(request, selection, query, result.value):
            told_index = result.index
            query = narrower
            result = await ask(request, narrower, options)
            if result.index < told_index:  # this view lags, and would serve an older release
                catching_up = replace(options, min_index=told_index - 1, wait_ms=_CATCH_UP_MS)
                result = await ask(request, query, catching_up)
            if result.index < told_index:
                break
        return query, await self._rendered(request, query, form, result)

    async def for_group(
        self, request: ApiRequest, query: ReadSources, form: Form, result: ReadResult[Served]
    ) -> Reading:
        reading = await self._rendered(request, query, form, result)
        if form.respond is None or reading.rendering.status != 200:
            return reading
        return replace(reading, response=form.respond(reading))

    async def _rendered(
        self, request: ApiRequest, query: ReadSources, form: Form, result: ReadResult[Served]
    ) -> Reading:
        options = replace(request.options, min_index=0, wait_ms=0)
        for _ in range(_READINGS_MAX):
            served = result.value
            if served.problem:
                return Reading(result, Rendering(served.status, served.problem.encode()))
            is_checked = bool(served.schemas) and not form.is_masked
            key: Hashable = served.digest, form.file, form.function, form.argument, is_checked
            found = self._kept.find(key) or await self._kept.find_or_make(
                key, partial(self._masked, key, request, form, served)
            )
            if found and found.masked and not form.is_masked:
                key = key, request.token, options
                reveal = partial(self._revealed, key, request, form, served, found, options)
                found = await self._kept.find_or_make(key, reveal)
            if found:
                return Reading(result, found)
            options = replace(options, mode="consistent", max_stale_ms=None)
            result = await ask(request, query, options)
        raise Unavailable("the secrets of this configuration keep changing: try again")

    async def _masked(
        self, key: Hashable, request: ApiRequest, form: Form, served: Served
    ) -> _Made:
        if form.file:
            body = await in_background(lambda _: zlib.decompress(served.file))
            made = Rendering(200, body, f'W/"{served.digest[:32]}"', served.digest)
        else:
            # A person may look at a configuration that lacks a required value.
            schemas = () if form.is_masked else served.schemas
            made = await self._write(key, request, form, [*served.sources, *schemas])
        return made, _size_bytes(key, made) if made.status == 200 else None

    async def _revealed(
        self,
        key: Hashable,
        request: ApiRequest,
        form: Form,
        served: Served,
        masked: Rendering,
        options: ReadOptions,
    ) -> _Made:
        """Render with the real secrets. Return None if a secret has been removed meanwhile."""
        found = (await ask(request, ReadSecrets(ids=tuple(masked.masked)), options)).value
        if len(found) < len(masked.masked):
            return None, None
        for name, secret in found.values():
            if not secret.plain:
                text = (
                    b"Permission denied: the token may not read the secret %s: it lacks read-secret"
                )
                return Rendering(403, text % name), None
        values = {secret_id: secret.plain.decode() for secret_id, (_, secret) in found.items()}
        sources = [replace(it, value=values.get(it.secret, it.value)) for it in served.sources]
        made = await self._write(key, request, form, sources)
        if made.status == 200:
            etag = f'{masked.etag[:-1]}-revealed"'
            made = Rendering(200, made.body, etag, masked.digest, has_secrets=True)
        return made, None

    async def _write(
        self, key: Hashable, request: ApiRequest, form: Form, sources: list[Source]
    ) -> Rendering:
        """Render in the sandbox. A failure is cached under `key` for `FAILURE_KEPT_S`."""
        try:
            made = await in_sandbox(request.tenant, form.function, sources, form.argument)
        except InvalidInput as error:
            failure = Rendering(422, str(error).encode())
            until = _Until(time.monotonic() + FAILURE_KEPT_S)
            self._kept.put(key, failure, until, _size_bytes(key, failure))
            return failure
        return Rendering(200, made.body, f'W/"{made.tag}"', made.digest, made.secrets)


def _size_bytes(key: Hashable, rendering: Rendering) -> int:
    return _ENTRY_BYTES + len(repr((key, rendering.masked))) + len(rendering.body)
