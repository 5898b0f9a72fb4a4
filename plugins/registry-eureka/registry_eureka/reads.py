"""Eureka's read operations. They answer from the agent's view of all instances."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from registry.errors import PermissionDenied, Unavailable
from registry.hooks import PluginContext, RouteState
from registry.plugin_api import Api, BoundedDict, InstanceHealth, Result, task_group

from . import formats
from .documents import document, registration_of
from .listing import Entry, Listing, hash_code
from .settings import SERVERS, Settings

#: The memory limit for the listings of all tokens. A dropped listing is rebuilt, as after a
#: restart.
_BYTES_MAX = 256 << 20
#: A listing with more than `_ROWS_WITHOUT_REST` rows pauses between updates, in proportion to its
#: size, because each update makes a server read all rows.
_ROWS_WITHOUT_REST, _REST_S_PER_ROW = 1000, 0.0005
#: The pause between background updates, which run without a client's request.
_FOLLOW_PAUSE_S = 5
#: How long the read of one instance waits for the leader before it falls back on the agent's cache.
_LEADER_WAIT_S = 1
#: After a failed update, how long a listing answers from memory before it tries again.
_OUTAGE_REST_S = 5


@dataclass(slots=True)
class _Kept:
    listing: Listing
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    rests_until_s: float = 0
    #: When the rows were last known to be current, and the permissions with which they were read.
    current_s: float = -inf
    permissions: object = None

    @property
    def age_s(self) -> float:
        return time.monotonic() - self.current_s


class Listings:
    """The plugin's state: a listing for each token."""

    def __init__(self, context: PluginContext[Settings]) -> None:
        self._context = context
        self.has_tokens: bool = context.config["acl"]["enabled"]
        self._kept = BoundedDict[tuple[Settings, str, str], _Kept](_BYTES_MAX)
        #: Whether the latest read found no reachable leader.
        self.is_outage = False

    async def current(
        self, api: Api, token: str = "", source: str = ""
    ) -> tuple[Listing, float | None]:
        """Return the token's listing, and its age in seconds, or None if it was just updated.

        During an outage the old listing is returned, because the agent does not cache a large
        catalog. `source` is "" for a cached read of this datacenter, and otherwise the name of the
        datacenter to read.
        """
        settings = self._context.settings
        key = settings, token if self.has_tokens else "", source
        if (kept := self._kept.use(key)) is None:
            kept = _Kept(Listing(settings.covers, settings.delta_retention_s))
            self._kept.put(key, kept, kept.listing.size)
        # Serve an old listing only while `api.permissions()` returns the same object. It returns a
        # new object after the token's rules change, or when the ACL down policy applies.
        listing = kept.listing
        permissions = await api.permissions() if self.has_tokens else ""
        may_answer = not source and kept.permissions is permissions
        if may_answer and time.monotonic() < kept.rests_until_s:
            return listing, kept.age_s
        try:
            result = await _all_instances(api, is_patient=not may_answer)
        except PermissionDenied:
            kept.permissions = None
            raise
        except Unavailable, TimeoutError:
            if not may_answer:
                raise
            self.is_outage, kept.rests_until_s = True, time.monotonic() + _OUTAGE_REST_S
            return listing, kept.age_s
        self.is_outage = not result.known_leader
        async with kept.lock:
            if result.value is not listing.rows:
                for _ in listing.update(result.value, time.monotonic()):
                    await asyncio.sleep(0)  # lets heartbeats be served meanwhile
                if len(listing.rows) > _ROWS_WITHOUT_REST and not source:
                    kept.rests_until_s = time.monotonic() + len(listing.rows) * _REST_S_PER_ROW
            kept.current_s = time.monotonic() - result.last_contact_ms / 1000
            kept.permissions = permissions
        self._kept.put(key, kept, listing.size)
        return listing, None

    async def follow(self) -> None:
        """Keep the agent's view alive, so that even new clients get an answer during an outage."""
        api = self._context.api.using(consistency="cached", token="")
        index = 0
        while True:
            with suppress(Unavailable):
                index = (await api.health.instances(shared=True).fetch(index=index)).index
                await self.current(api)
            await asyncio.sleep(_FOLLOW_PAUSE_S)


async def _all_instances(api: Api, *, is_patient: bool) -> Result[Sequence[InstanceHealth]]:
    """Read all instances, which can take long.

    Unless `is_patient`, small reads probe the servers meanwhile. If one times out, this raises
    `TimeoutError`.
    """

    async def probe() -> None:
        while not is_patient:
            await asyncio.sleep(_LEADER_WAIT_S)
            async with asyncio.timeout(_LEADER_WAIT_S):
                await api.using(consistency="stale").health.service(SERVERS)

    async with task_group() as group:
        probing = group.create_task(probe())
        result = await api.health.instances(shared=True).fetch()
        probing.cancel()
    return result


async def applications(request: Request) -> Response:
    listing = await _listing(request)
    entries = listing.whole(_address(request), time.monotonic())
    return await _applications(request, entries, listing.hash_code)


async def delta(request: Request) -> Response:
    listing = await _listing(request)
    entries = [
        each
        for each in listing.delta(_address(request), time.monotonic())
        # Hide removals from a token that has lost the right to read the service.
        if each.action != "DELETED"
        or request.auth.allows("service", each.document["app"].lower(), "read")
    ]
    return await _applications(request, entries, listing.hash_code)


async def by_virtual_address(request: Request) -> Response:
    """List the instances with a virtual address. The path's parameter names the field to match."""
    ((name, wanted),) = request.path_params.items()
    entries = [
        each
        for each in (await _listing(request)).entries.values()
        if wanted.lower() in map(str.strip, each.document.get(name, "").lower().split(","))
    ]
    return await _applications(request, entries, hash_code(entries))


async def application(request: Request) -> Response:
    app = _readable_app(request).upper()
    is_json = _wants_json(request)
    entries = [each for key, each in (await _listing(request)).entries.items() if key[0] == app]
    if not entries:
        raise HTTPException(404, "There is no such application")
    parts = (await _parts(entries, is_json=is_json))[app]
    return _response(request, "application", formats.application(app, parts, is_json=is_json))


async def instance_of_application(request: Request) -> Response:
    """Return one instance. Ask the leader first, since tools read back what they just wrote."""
    app = _readable_app(request)
    wanted = request.path_params["id"]
    with suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(0 if request.state.context.state.is_outage else _LEADER_WAIT_S):
            rows = await request.state.api.using(consistency="default").health.service(app)
        rows = [each for each in rows if registration_of(each).instance.id == wanted]
        shown = document(max(rows, key=lambda each: each.service.modify_index)) if rows else None
        return _instance(request, Entry(shown) if shown else None)
    return _instance(request, (await _listing(request)).entries.get((app.upper(), wanted)))


async def instance(request: Request) -> Response:
    entries = (await _listing(request)).entries
    wanted = request.path_params["id"]
    return _instance(request, next((entries[key] for key in entries if key[1] == wanted), None))


async def _listing(request: Request) -> Listing:
    listings: Listings = request.state.context.state
    state: RouteState = request.state
    source = "" if state.caller.is_cached else state.caller.datacenter
    listing, request.state.age_s = await listings.current(state.api, state.caller.token, source)
    return listing


def _readable_app(request: Request) -> str:
    app: str = request.path_params["app"].lower()
    settings: Settings = request.state.context.settings
    if not settings.covers(app):
        raise HTTPException(404, "There is no such application")
    request.auth.validate("service", app, "read")
    return app


def _address(request: Request) -> str:
    return request.client.host if request.client else ""


def _wants_json(request: Request) -> bool:
    return "json" in request.headers.get("accept", "")


async def _parts(entries: Sequence[Entry], *, is_json: bool) -> dict[str, list[bytes]]:
    parts: dict[str, list[bytes]] = {}
    for at, each in enumerate(entries, 1):
        if at % 256 == 0:
            await asyncio.sleep(0)
        parts.setdefault(each.document["app"], []).append(each.encoded(is_json=is_json))
    return parts


async def _applications(request: Request, entries: Sequence[Entry], code: str) -> Response:
    is_json = _wants_json(request)
    parts = await _parts(entries, is_json=is_json)
    return _response(request, "applications", formats.applications(parts, code, is_json=is_json))


def _instance(request: Request, entry: Entry | None) -> Response:
    if entry is None:
        raise HTTPException(404, "There is no such instance")
    return _response(request, "instance", entry.encoded(is_json=_wants_json(request)))


def _response(request: Request, name: str, part: bytes) -> Response:
    if _wants_json(request):
        body = b'{"%b":%b}' % (name.encode(), part)
        kind = "application/json"
    else:
        body = part
        kind = "application/xml"
    headers = {"Vary": "Accept"}
    # Set `Age` if the answer came from our own listing. Otherwise the agent sets the header.
    if (age_s := getattr(request.state, "age_s", None)) is not None:
        headers["Age"] = str(int(age_s))
    return Response(body, media_type=kind, headers=headers)
