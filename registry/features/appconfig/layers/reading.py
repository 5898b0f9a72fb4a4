"""Reads and renders configurations on an agent, once for all requests that ask for the same.

Each configuration has a view (`registry/agent/views/DESIGN.md`). Blocking reads wait on it, and it
answers while the servers are away. A view has no secrets: they are read for each rendering, and
such a rendering is not kept.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left
from collections.abc import Hashable
from functools import partial
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from registry.agent.facade import AgentFacade
from registry.agent.views.renderings import Renderings
from registry.errors import Unavailable
from registry.features.appconfig.layers.formats import FORMATS, Style, Unwritable
from registry.features.appconfig.layers.keys import MappedKeys, Stored
from registry.features.appconfig.layers.layout import Selection, as_key, as_text
from registry.features.appconfig.layers.resolving import Resolver
from registry.features.appconfig.layers.state import Layers, ReadLayers, instance_hash, place_hash
from registry.http.api import ApiRequest, ApiResponse
from registry.http.reads import ask
from registry.runtime.background import Throttle, in_background
from registry.state.base import ReadOptions, ReadResult
from registry.state.kv import plain_value
from registry.state.machine import encode_query
from registry.state.txn import OPERATIONS_MAX, KvOperation, TxnRead
from registry.values.acl import HIDDEN

#: The memory of the renderings that an agent keeps.
CACHE_BYTES_MAX: Final = 32 << 20

#: How often the layers are read again because a secret has changed since.
_READINGS_MAX: Final = 3


class Rendering(NamedTuple):
    """The body of a response. Unless the status is 200, it is the reason."""

    status: int
    body: bytes
    etag: str = ""


class _NeedsSecrets(NamedTuple):
    keys: list[bytes]


class Reading(msgspec.Struct, frozen=True):
    result: ReadResult  # its value is `Layers`
    rendering: Rendering
    #: The response with status 200, if the requests of a group share one.
    response: ApiResponse | None = None

    @property
    def index(self) -> int:
        return self.result.index


class Configurations:
    """The configurations that the clients of one agent read."""

    def __init__(self) -> None:
        # The largest ones cost the most, and each blocking request needs the present rendering.
        self._renderings = Renderings[Hashable, Rendering | _NeedsSecrets | None](
            CACHE_BYTES_MAX, share_max=1
        )

    async def current(
        self, request: ApiRequest, selection: Selection, style: Style, known_index: int
    ) -> tuple[ReadLayers, Reading]:
        """Return the query of a selection and its present reading, without waiting.

        `known_index` is what the client has seen, or 0 if it does not wait.
        """
        options = replace(request.options, min_index=known_index, wait_ms=0)
        query = ReadLayers.of(selection._replace(instance=""))
        result = await ask(request, query, options)
        if has_own(request.agent, selection, result):
            query = ReadLayers.of(selection, _node(request.agent))
            result = await ask(request, query, options)
        return query, await self.rendered(request, query, style, result)

    async def rendered(
        self, request: ApiRequest, query: ReadLayers, style: Style, result: ReadResult
    ) -> Reading:
        options = replace(request.options, min_index=0, wait_ms=0)
        for _ in range(_READINGS_MAX):
            layers: Layers = result.value
            if layers.denied_layer:
                return Reading(result, _denied(f"all keys under {as_text(layers.denied_layer)}"))
            name = query, layers.digest, style
            found = await self._renderings.find_or_make(name, partial(_plain, query, layers, style))
            if isinstance(found, _NeedsSecrets):
                reveal = partial(_with_secrets, request, query, layers, style, found.keys, options)
                found = await self._renderings.find_or_make((name, request.token, options), reveal)
            if isinstance(found, Rendering):
                return Reading(result, found)
            options = replace(options, mode="consistent", max_stale_ms=None)
            result = await ask(request, query, options)
        raise Unavailable("the secrets of this configuration keep changing: try again")


async def _plain(
    query: ReadLayers, layers: Layers, style: Style
) -> tuple[Rendering | _NeedsSecrets, int]:
    """Render without secrets. Returns the size in bytes too."""
    found = await in_background(partial(render, query.selection, layers, {}, style))
    size = len(found.body) if isinstance(found, Rendering) else sum(map(len, found.keys))
    return found, 1024 + size + len(encode_query(query))


def _node(agent: AgentFacade) -> str:
    """The node of the agent's instances. It has none in another datacenter."""
    return agent.node_name if agent.datacenter == agent.config.datacenter else ""


def has_own(agent: AgentFacade, selection: Selection, result: ReadResult) -> bool:
    """Whether the instance needs a query of its own."""
    hashes, instance = result.value.instances, selection.instance
    if not (hashes and instance):
        return False
    for wanted in (instance_hash(as_key(instance)), place_hash(_node(agent), instance)):
        at = bisect_left(hashes, wanted)
        if hashes[at : at + 1] == (wanted,):
            return True
    return False


async def _with_secrets(
    request: ApiRequest,
    query: ReadLayers,
    layers: Layers,
    style: Style,
    keys: list[bytes],
    options: ReadOptions,
) -> tuple[Rendering | None, None]:
    """Render with these secrets, or give None if one has changed since the layers were read.

    It returns no size, so that the rendering is not kept.
    """
    indexes = {each.key: each.secret_index for each in layers.keys if each.secret_index}
    secrets = {}
    for start in range(0, len(keys), OPERATIONS_MAX):
        some = keys[start : start + OPERATIONS_MAX]
        gets = tuple(KvOperation(verb="get", key=key) for key in some)
        outcome = (await ask(request, TxnRead(operations=gets, reveals=True), options)).value
        entries = {row.key: row.entry for row in outcome.results}
        for key in some:
            if key not in entries or entries[key].modify_index != indexes[key]:
                return None, None
            secrets[key] = plain_value(entries[key].value)
            if not secrets[key]:
                return _denied(f"the secret {as_text(key)}: it lacks read-secret"), None
    found = await in_background(partial(render, query.selection, layers, secrets, style))
    assert isinstance(found, Rendering), "a secret has no references to further ones"
    return found, None


def render(
    selection: Selection,
    layers: Layers,
    secrets: dict[bytes, bytes],
    style: Style,
    throttle: Throttle,
) -> Rendering | _NeedsSecrets:
    """Merge and write a configuration. A key that no value uses need not be readable."""
    keys = {
        each.key: Stored(secrets.get(each.key, each.value), each.flags, each.secret_index > 0)
        for each in throttle.through(layers.keys)
    }
    keys |= dict.fromkeys(layers.denied_keys, Stored(b"", is_secret=True))
    resolver = Resolver(MappedKeys(keys), throttle.step)
    if reason := resolver.unknown(selection):
        return Rendering(404, as_key(reason))
    configuration = resolver.configuration(selection)
    if configuration.problems:
        return Rendering(422, as_key(configuration.problems[0].text))
    settings = configuration.settings
    if unknown := [name for name, each in settings.items() if not each.is_known]:
        used = {*(settings[name].key for name in unknown), *configuration.referred_by(unknown)}
        if denied := used.intersection(layers.denied_keys):
            return _denied(f"the key {as_text(min(denied))}, which a value refers to")
        if not style.masks_secrets:
            return _NeedsSecrets(sorted(key for key in used if keys[key].is_secret))
        settings = settings | {name: settings[name]._replace(value=HIDDEN) for name in unknown}
    try:
        body = FORMATS[style.format].write(settings, style, throttle.step)
    except Unwritable as error:
        return Rendering(422, as_key(str(error)))
    # A weak ETag: the API may indent or compress the same configuration.
    return Rendering(200, body, f'W/"{hashlib.sha256(body).hexdigest()[:32]}"')


def _denied(what: str) -> Rendering:
    return Rendering(403, as_key(f"Permission denied: the token may not read {what}"))
