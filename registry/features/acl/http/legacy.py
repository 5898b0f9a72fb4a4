"""The endpoints of the old ACL system, in which the id of a token is its secret."""

from typing import Final, TypedDict

from registry.api_objects.base import ApiObject
from registry.features.acl.http.common import UNKNOWN_WORD, AclRoutes, find_one, new_rules
from registry.features.acl.state.legacy import (
    DestroyLegacyToken,
    ListLegacyTokens,
    SetLegacyToken,
    legacy_type_of,
)
from registry.features.acl.state.tokens import GetOwnToken
from registry.http.api import ApiRequest, Parts, ReadResponse, index_headers
from registry.http.operations import ErrorResponse, argument, rejections
from registry.http.reads import JsonList, ask, read_response, respond
from registry.http.requests.bodies import UNDECODABLE, decode_json, json_body, json_bytes
from registry.http.requests.params import KNOWN_DATACENTER, READ
from registry.http.requests.targets import write
from registry.http.schemas.body_readers import BodyError, fields_of, object_schema, read_fields
from registry.values.acl import Token

routes = AclRoutes(is_namespaced=True, has_secret_ids=True)


class LegacyTokenObject(ApiObject, frozen=True):
    id: str
    name: str
    type: str
    rules: str
    create_index: int
    modify_index: int


class LegacyIdObject(TypedDict):
    ID: str


_SECRET: Final = argument("id", "The secret of the token.", "Missing ACL")
_NO_ID: Final = ErrorResponse(400, "ACL ID must be set")
_DENIED: Final = ErrorResponse(403, "Permission denied")
_ANONYMOUS: Final = ErrorResponse(403, "Permission denied: Cannot delete anonymous token")
_FIELDS: Final = fields_of(LegacyTokenObject)
_SET: Final[Parts] = (
    KNOWN_DATACENTER,
    UNKNOWN_WORD,
    json_body(object_schema(_FIELDS), required=False),
    *rejections("Invalid ACL …", "ACL rule compilation failed: …", "Cannot use legacy endpoint …"),
)


def _object(token: Token) -> LegacyTokenObject:
    return LegacyTokenObject.of(
        token, id=token.secret_id, name=token.description, type=legacy_type_of(token)
    )


async def _command(request: ApiRequest) -> SetLegacyToken:
    try:
        given = read_fields(decode_json(await json_bytes(request) or b"{}"), _FIELDS, "ACL")
    except BodyError as error:
        raise UNDECODABLE.error(error) from None
    secret, name, kind, rules = (given.get(each, "") for each in ("id", "name", "type", "rules"))
    rules = await new_rules(request, rules)
    return SetLegacyToken(secret=secret, name=name, kind=kind or "client", rules=rules)


@routes.put("/v1/acl/create", *_SET, is_consuls=True)
async def create(request: ApiRequest) -> LegacyIdObject:
    """Create a legacy token."""
    return {"ID": await write(request, await _command(request))}


@routes.put("/v1/acl/update", *_SET, _NO_ID, is_consuls=True)
async def update(request: ApiRequest) -> LegacyIdObject:
    """Replace a legacy token, or create it with this id."""
    command = await _command(request)
    if not command.secret:
        raise _NO_ID.error()
    return {"ID": await write(request, command)}


@routes.put("/v1/acl/destroy/", _SECRET, KNOWN_DATACENTER, _ANONYMOUS, is_consuls=True)
async def destroy(request: ApiRequest) -> bool:
    """Delete a token, given its secret."""
    await write(request, DestroyLegacyToken(secret=_SECRET.of(request)))
    return True


@routes.put("/v1/acl/clone/", _SECRET, KNOWN_DATACENTER, _DENIED, is_consuls=True)
async def clone(request: ApiRequest) -> ReadResponse[LegacyIdObject]:
    """Create a copy of a legacy token."""
    query = GetOwnToken(secret=_SECRET.of(request))
    meta = await find_one(request, query, _DENIED)
    token = meta.value
    if not legacy_type_of(token):
        raise _DENIED.error(headers=index_headers(meta))
    copy = SetLegacyToken(name=token.description, kind=legacy_type_of(token), rules=token.rules)
    return read_response(query, meta, LegacyIdObject(ID=await write(request, copy)))


@routes.get("/v1/acl/info/", _SECRET, *READ)
async def info(request: ApiRequest) -> ReadResponse[list[LegacyTokenObject]]:
    """Return a legacy token as a list of one element, or an empty list if it does not exist."""
    query = GetOwnToken(secret=_SECRET.of(request))
    meta = await ask(request, query)
    found = [_object(meta.value)] if meta.value and legacy_type_of(meta.value) else []
    return read_response(query, meta, found)


@routes.get("/v1/acl/list", *READ)
async def list_all(request: ApiRequest) -> ReadResponse[list[LegacyTokenObject]]:
    """List the legacy tokens with their secrets."""
    return await respond(request, ListLegacyTokens(), JsonList(_object))
