"""`/v1/config`: configuration entries, identified by kind and name.

`config_bodies` reads them, `registry.state.mesh` defines their fields and validates them.
"""

from __future__ import annotations

from typing import Any, TypedDict

from registry.http.api import ApiRequest, ApiResponse, HttpError, Routes, index_headers
from registry.http.bodies import json_body, read_json
from registry.http.errors import accepted
from registry.http.operations import (
    INDEX_HEADERS,
    Answer,
    Refusal,
    argument,
    one_of,
    rejections,
    valid_text,
)
from registry.http.params import CAS, KNOWN_DATACENTER, READ
from registry.http.reads import answer, ask, read_response
from registry.http.shapes.body_readers import BodyError
from registry.http.shapes.config_bodies import (
    EntryShape,
    entry_schema,
    read_entry,
    shown_settings,
)
from registry.http.targets import write
from registry.state.mesh.entries import (
    ConfigEntry,
    DeleteConfigEntry,
    GetConfigEntry,
    ListConfigEntries,
    new_entry,
    stored_name,
)
from registry.state.mesh.settings import ENTRY_KINDS

routes = Routes()


def entry_view(entry: ConfigEntry) -> dict[str, Any]:
    return {
        "Kind": entry.kind,
        "Name": entry.name,
        **shown_settings(entry.kind, entry.settings),
        "CreateIndex": entry.create_index,
        "ModifyIndex": entry.modify_index,
    }


class EntryObject(TypedDict):
    """An entry. Further fields depend on its kind."""

    Kind: str
    Name: str
    CreateIndex: int
    ModifyIndex: int


_KIND = argument("kind", "The kind of entry.", schema=one_of(*ENTRY_KINDS))
_NAME = argument("name", "The name of the entry.")
_UNKNOWN_KIND = Refusal(400, "invalid config entry kind: …")
_UNREADABLE_KIND = Refusal(500, _UNKNOWN_KIND.text)
_NOT_FOUND = Refusal(404, 'Config entry not found for "…" / "…"')
_BAD_BODY = Refusal(400, "Bad request: Request decoding failed: …")


#: Errors of entries that contradict each other.
_CONFLICTS = (
    "serviceName is required",
    "discovery chain … uses …",
    "detected circular …",
    "service … …",
    "cannot create a … config entry with name …, a … config entry with that name already exists",
)
#: First words of validation errors.
_VALIDATION_ERRORS = (
    "Name is required",
    "Route[…] …",
    "no splits configured",
    "split destination occurs more than once: …",
    "the sum of all split weights must be 100, not …",
    "Subset … is invalid: …",
    "DefaultSubset … is not a valid subset",
    "Redirect…",
    "Bad Failover[…]…",
    "Bad ConnectTimeout '…', must be >= 0",
    "port … declared on two listeners",
    "protocol must be …",
    "No service declared for listener with port …",
    "… (listener on port …)",
    "Host … …",
    "Service … …",
    *_CONFLICTS,
)


@routes.put(
    "/v1/config",
    KNOWN_DATACENTER,
    CAS,
    json_body(entry_schema()),
    Answer(bool, "Whether it was written"),
    _BAD_BODY,
    *rejections(*_VALIDATION_ERRORS),
)
async def put(request: ApiRequest) -> bool:
    """Write a configuration entry."""
    entry = _read(await read_json(request, _BAD_BODY))
    cas_index = CAS.of(request) if CAS.text_of(request) else None
    command = accepted(new_entry(entry.kind, entry.name, entry.settings, cas_index))
    return bool(await write(request, command))


def _read(value: Any) -> EntryShape:
    if not isinstance(value, dict):
        raise _BAD_BODY.error("json: cannot unmarshal body into an entry")
    try:
        return read_entry(value)
    except BodyError as problem:
        raise _BAD_BODY.error(problem) from None


@routes.get(
    "/v1/config/", _KIND, *READ, Answer(list[EntryObject], headers=INDEX_HEADERS), _UNREADABLE_KIND
)
@routes.get(
    "/v1/config/",
    _KIND,
    "/",
    _NAME,
    *READ,
    Answer(EntryObject, headers=INDEX_HEADERS),
    _UNREADABLE_KIND,
    _NOT_FOUND,
    summary="Show an entry",
)
async def get(request: ApiRequest) -> ApiResponse:
    """List the entries of a kind."""
    kind, slash, name = valid_text(request.argument).partition("/")
    if (kind or slash) and kind not in ENTRY_KINDS:
        raise _UNREADABLE_KIND.error(kind)
    if not slash:
        return await answer(request, ListConfigEntries(kind=kind), entry_view)
    query = GetConfigEntry(kind=kind, name=name)
    meta = await ask(request, query)
    if meta.value is None:
        raise _NOT_FOUND.error(kind, name, headers=index_headers(meta))
    return read_response(request, query, meta, entry_view(meta.value))


@routes.delete(
    "/v1/config/", _KIND, "/", _NAME, KNOWN_DATACENTER, _UNKNOWN_KIND, *rejections(*_CONFLICTS)
)
async def delete(request: ApiRequest) -> dict[str, str]:
    """Delete an entry."""
    kind, slash, name = valid_text(request.argument).partition("/")
    if not slash:
        raise HttpError(404, "Must provide both a kind and name to delete")
    if kind not in ENTRY_KINDS:
        raise _UNKNOWN_KIND.error(kind)
    command = DeleteConfigEntry(kind=kind, name=stored_name(kind, name), must_fit=True)
    await write(request, command)
    return {}
