"""`GET /v1/release/applications`: the applications that a token may read, with their profiles."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import cache, partial
from typing import Final, Self

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.features.appconfig.layers.keys import StateKeys
from registry.features.appconfig.layers.layout import (
    ROOT,
    SHARED,
    Layer,
    as_text,
    folder_of,
    layer_of,
)
from registry.features.appconfig.releases.queries import ListReleases, may_read_folder
from registry.features.appconfig.releases.storage import TOPIC, Release, get_release, served_release
from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.long_responses import set_list
from registry.http.operations import Parameter
from registry.http.params import READ
from registry.http.reads import ask, read_response
from registry.http.schemas.objects import ApiObject
from registry.state.acl.declarations import any_token, has_permission, unfiltered
from registry.state.base import Listing
from registry.state.kv import list_entries, table_index
from registry.state.subjects import subject_index
from registry.state.topics import kv_prefix_topic
from registry.storage.store import Reader
from registry.values.times import time_text

routes = Routes(is_namespaced=True)

_ONLY: Final = Parameter("app", "Only this application.")


class Application(msgspec.Struct, frozen=True):
    name: str
    profiles: list[str]
    has_default: bool
    release: int = 0
    canary: int = 0
    time_ms: int = 0  # of that release, if it is still stored
    message: str = ""


class ListApplications(Listing, tag="release-applications", frozen=True, kw_only=True):
    """The applications and `_shared`, by name; with `app`, only that one.

    A token sees a layer if it may read one of its keys, as in a listing of keys.
    """

    app: str = ""
    #: Whether a layer also needs the permission `list`.
    needs_list: bool = False

    waits_for = (kv_prefix_topic(ROOT), TOPIC)
    is_slow = True
    rest_factor = 5
    filtered_by = ("key",)
    authorize = any_token
    visible = unfiltered

    def under_key_list_policy(self) -> Self:
        return replace(self, needs_list=True)

    def rows(self, reader: Reader) -> Generator[Application, None, int]:
        return self.rows_as(ALL_PERMISSIONS, reader)

    def rows_as(
        self, permissions: Permissions, reader: Reader
    ) -> Generator[Application, None, int]:
        shared = set(self._profiles(permissions, reader, SHARED))
        stored = cache(partial(get_release, reader))  # one release may have all applications
        for name in [self.app] if self.app else sorted(_folders(reader, ROOT)):
            has_default = self._shows(permissions, reader, Layer(name))
            profiles = set(self._profiles(permissions, reader, name))
            if has_default or profiles:
                # A profile of `_shared` needs one layer of the application to complete it.
                found = Application(
                    name, sorted(profiles | shared if has_default else profiles), has_default
                )
                yield _with_release(permissions, reader, stored, found)
        return max(table_index(reader), subject_index(reader, ListReleases()) or 0)

    def _profiles(self, permissions: Permissions, reader: Reader, owner: str) -> Iterator[str]:
        names = _folders(reader, folder_of(owner) + b"profile/")
        return (name for name in names if self._shows(permissions, reader, Layer(owner, name)))

    def _shows(self, permissions: Permissions, reader: Reader, layer: Layer) -> bool:
        prefix = layer.prefix
        if layer_of(prefix) != layer or permissions.hides_all("key", prefix):
            return False
        needs_list = self.needs_list and not permissions.observes
        if needs_list and not has_permission(permissions, "key", as_text(prefix), "list"):
            return False
        return any(
            permissions.allows("key", key, "read") for key, _ in list_entries(reader, prefix)
        )


def _folders(reader: Reader, prefix: bytes) -> Iterator[str]:
    """Without the names that are not UTF-8: no configuration can be read from them."""
    for name in StateKeys(reader).folders(prefix):
        if name and (text := name.decode(errors="replace")).encode() == name:
            yield text


def _with_release(
    permissions: Permissions,
    reader: Reader,
    stored: Callable[[int], Release | None],
    app: Application,
) -> Application:
    if not may_read_folder(permissions, app.name):
        return app
    served = served_release(reader, app.name)
    app, release = replace(app, release=served.number, canary=served.canary), stored(served.number)
    # As in the list of releases. One of `_shared` alone need not be readable.
    if release is None or not (
        may_read_folder(permissions, SHARED) or app.name in release.applications
    ):
        return app
    return replace(app, time_ms=release.time_ms, message=release.message)


class ApplicationObject(ApiObject, frozen=True, omit_defaults=True):
    """Without `HasDefault`, it can only be read with one of its `Profiles`.

    `Release` is the one that it is served, with its `Time` and `Message`. `Canary` is the number
    of a running one.
    """

    name: str
    profiles: list[str]
    has_default: bool
    release: int = 0
    canary: int = 0
    time: str = ""
    message: str = ""


def _object(app: Application) -> ApplicationObject:
    time = time_text(app.time_ms, digits_min=3) if app.time_ms else ""
    return ApplicationObject.of(app, time=time)


def _subjects(app: str) -> list[subjects.Subject]:
    return list(subjects.of_key(folder_of(app), is_prefix=True))


@routes.get("/v1/release/applications", *READ, _ONLY)
async def applications(request: ApiRequest) -> ReadResponse[list[ApplicationObject]]:
    """List the applications that have a layer, and `_shared`, with their profiles.

    A token sees the layers of which it may read a key. `Release` needs read on all of
    `config/APP/`.
    """
    query = ListApplications(app=_ONLY.of(request))
    request.declare(_subjects(query.app) if query.app else [])
    meta = await ask(request, query)
    paths = request.subjects
    response = read_response(query, meta, list[ApplicationObject]())
    await set_list(
        response, meta.value, _object, lambda each: not paths or paths.allows(_subjects(each.name))
    )
    return response
