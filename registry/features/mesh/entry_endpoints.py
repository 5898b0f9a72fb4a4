"""`/v1/config`: configuration entries, identified by kind and name."""

from typing import Annotated, Any, TypedDict

from registry.features.mesh import entries
from registry.features.mesh.settings import SETTINGS
from registry.http.api import ApiRequest, ApiResponse, HttpError, Routes, index_headers
from registry.http.operations import (
    ErrorResponse,
    argument,
    indexed,
    one_of,
    rejections,
    valid_text,
)
from registry.http.reads import JsonList, ask, read_response, respond
from registry.http.requests.bodies import json_body, read_json
from registry.http.requests.params import CAS, FILTER, KNOWN_DATACENTER, READ, WRITTEN
from registry.http.requests.targets import denial_first, write
from registry.http.responses.errors import accepted

routes = Routes(is_namespaced=True)


class EntryObject(TypedDict):
    """An entry. Further fields depend on its kind."""

    Kind: str
    Name: str
    CreateIndex: int
    ModifyIndex: int


_KIND = argument("kind", "The kind of entry.", schema=one_of(*entries.ENTRY_KINDS))
_NAME = argument("name", "The name of the entry.")
_ENTRY = (_KIND, "/", _NAME)
_UNKNOWN_KIND = ErrorResponse(400, "invalid config entry kind: …")
_UNREADABLE_KIND = ErrorResponse(500, _UNKNOWN_KIND.text)
_NOT_FOUND = ErrorResponse(404, 'Config entry not found for "…" / "…"')
_BAD_BODY = ErrorResponse(400, "Bad request: Request decoding failed: …")


@routes.put(
    "/v1/config",
    KNOWN_DATACENTER,
    CAS,
    json_body({"oneOf": [entries.entry_schema(kind) for kind in entries.ENTRY_KINDS]}),
    WRITTEN,
    _BAD_BODY,
    *rejections(entries.NAME_MISSING),
    is_consuls=True,
)
async def put(request: ApiRequest) -> bool:
    """Write a configuration entry."""
    body = await read_json(request, _BAD_BODY)
    try:
        entry = entries.read_entry(body)
    except ValueError as error:
        raise _BAD_BODY.error(error) from None
    cas_index = CAS.of(request) if CAS.text_of(request) else None
    async with denial_first(request, *entries.write_permission(entry.kind, entry.name)):
        command = accepted(entries.new_entry(entry, cas_index))
    return await write(request, command)


@routes.get("/v1/config/", _KIND, *READ, FILTER, indexed(list[EntryObject]), _UNREADABLE_KIND)
@routes.get(
    "/v1/config/",
    *_ENTRY,
    *READ,
    indexed(EntryObject),
    _UNREADABLE_KIND,
    _NOT_FOUND,
    summary="Show an entry",
)
async def get(request: ApiRequest) -> ApiResponse:
    """List the entries of a kind."""
    kind, slash, name = valid_text(request.argument).partition("/")
    if (kind or slash) and kind not in entries.ENTRY_KINDS:
        raise _UNREADABLE_KIND.error(kind)
    if not slash:
        fields: Any = Annotated[Any, SETTINGS[kind]] if kind else EntryObject
        return await respond(
            request, entries.ListConfigEntries(kind=kind), JsonList(entries.entry_object, fields)
        )
    query = entries.GetConfigEntry(kind=kind, name=name)
    meta = await ask(request, query)
    if meta.value is None:
        raise _NOT_FOUND.error(kind, name, headers=index_headers(meta))
    return read_response(query, meta, entries.entry_object(meta.value))


@routes.delete("/v1/config/", *_ENTRY, KNOWN_DATACENTER, CAS, _UNKNOWN_KIND, is_consuls=True)
async def delete(request: ApiRequest) -> dict[str, str] | bool:
    """Delete an entry. With `cas`, return whether it was deleted."""
    kind, slash, name = valid_text(request.argument).partition("/")
    if not slash:
        raise HttpError(404, "Must provide both a kind and name to delete")
    if kind not in entries.ENTRY_KINDS:
        raise _UNKNOWN_KIND.error(kind)
    cas_index = CAS.of(request) if CAS.text_of(request) else None
    command = entries.DeleteConfigEntry(
        kind=kind, name=entries.stored_name(kind, name), cas_index=cas_index
    )
    is_deleted = await write(request, command)
    return {} if cas_index is None else bool(is_deleted)
