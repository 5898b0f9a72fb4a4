"""The applications that a token may read, with their profiles, and the overrides of one."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import cache, partial
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.files.content import SHARED
from registry.features.appconfig.releases.schemas import OverrideObject, override_object
from registry.features.appconfig.rollouts.endpoints import subjects_of
from registry.features.appconfig.store.releases import (
    TOPIC,
    Release,
    current_revision,
    get_release,
    released,
    served_release,
    served_topics,
)
from registry.features.appconfig.store.revisions import EMPTY, Override, Scope
from registry.features.appconfig.store.rights import (
    folder_of,
    may_read,
    may_read_folder,
    prefix_of,
    shown_revision,
    validate_folder,
)
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.long_responses import set_list
from registry.http.operations import Parameter, argument
from registry.http.params import READ
from registry.http.reads import JsonList, ask, read_response, respond
from registry.http.schemas.objects import ApiObject
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Listing
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.times import time_text

routes = Routes(is_namespaced=True)

APPLICATION: Final = argument("app", "The application.", "Missing application name")
_ONLY: Final = Parameter("app", "Only this application.")


class Application(msgspec.Struct, frozen=True):
    name: str
    profiles: list[str]
    has_default: bool
    release: int = 0
    rollout: int = 0
    time_ms: int = 0  # of that release, if it is still stored
    message: str = ""


class ListApplications(Listing, tag="config-release-applications", frozen=True, kw_only=True):
    """The applications and `_shared`, by name; with `app`, only that one.

    A token sees the profiles that it may read.
    """

    app: str = ""

    waits_for = (TOPIC,)
    uses_subject_index = True
    is_slow = True
    rest_factor = 5
    filtered_by = ("key",)
    authorize = any_token
    visible = unfiltered

    def rows_as(
        self, permissions: Permissions, reader: Reader
    ) -> Generator[Application, None, int]:
        shared = _profiles(permissions, reader, SHARED) - {""}
        stored = cache(partial(get_release, reader))  # one release may have all applications
        for name in [self.app] if self.app else [each.owner for each in released(reader)]:
            if own := _profiles(permissions, reader, name):
                # A profile of `_shared` needs one layer of the application to complete it.
                profiles = sorted((own | shared) - {""} if "" in own else own)
                found = Application(name, profiles, "" in own)
                yield _with_release(permissions, reader, stored, found)
        return 0


def _profiles(permissions: Permissions, reader: Reader, owner: str) -> set[str]:
    """Those that the token may read; "" stands for the default layer."""
    if permissions.hides_all("key", folder_of(owner)):
        return set()
    if (revision := current_revision(reader, owner)) == EMPTY:
        return set()
    has_default = revision.select((), "") or not revision.profiles
    names = ["", *revision.profiles] if has_default else revision.profiles
    return {name for name in names if may_read(permissions, prefix_of(Scope(owner, name)))}


class ListOverrides(Listing, tag="config-overrides", frozen=True, kw_only=True):
    """The overrides and secrets that an application is served, the oldest first."""

    app: str

    uses_subject_index = True
    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_folder(permissions, self.app)

    def rows_as(self, permissions: Permissions, reader: Reader) -> Generator[Override, None, int]:
        yield from shown_revision(permissions, current_revision(reader, self.app)).overrides
        return 0

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return served_topics(self.app)


def _with_release(
    permissions: Permissions,
    reader: Reader,
    stored: Callable[[int], Release | None],
    app: Application,
) -> Application:
    if not may_read_folder(permissions, app.name):
        return app
    served = served_release(reader, app.name)
    app, release = (
        replace(app, release=served.number, rollout=served.rollout),
        stored(served.number),
    )
    # As in the list of releases. One of `_shared` alone need not be readable.
    if release is None or not (
        may_read_folder(permissions, SHARED) or app.name in release.applications
    ):
        return app
    return replace(app, time_ms=release.time_ms, message=release.message)


class ApplicationObject(ApiObject, frozen=True, omit_defaults=True):
    """Without `HasDefault`, it can only be read with one of its `Profiles`.

    `Release` is the one that it is served, with its `Time` and `Message`. `Rollout` is the number
    of a running one.
    """

    name: str
    profiles: list[str]
    has_default: bool
    release: int = 0
    rollout: int = 0
    time: str = ""
    message: str = ""


def _object(app: Application) -> ApplicationObject:
    time = time_text(app.time_ms, digits_min=3) if app.time_ms else ""
    return ApplicationObject.of(app, time=time)


@routes.get("/v1/release/applications", *READ, _ONLY)
async def applications(request: ApiRequest) -> ReadResponse[list[ApplicationObject]]:
    """List the applications that have a release, and `_shared`, with their profiles.

    A token sees the profiles that it may read. `Release` needs read on all of `config/APP/`.
    """
    query = ListApplications(app=_ONLY.of(request))
    request.declare(subjects_of([query.app]) if query.app else [])
    meta = await ask(request, query)
    paths = request.subjects
    response = read_response(query, meta, list[ApplicationObject]())
    await set_list(
        response,
        meta.value,
        _object,
        lambda each: not paths or paths.allows(subjects_of([each.name])),
    )
    return response


@routes.get("/v1/release/overrides/", APPLICATION, *READ)
async def overrides(request: ApiRequest) -> ReadResponse[list[OverrideObject]]:
    """List the values of an application that are not in its files: overrides and secrets.

    It needs read on all of `config/APP/`.
    """
    query = ListOverrides(app=APPLICATION.of(request))
    request.declare(subjects_of([query.app]))
    return await respond(request, query, JsonList(partial(override_object, query.app)))
