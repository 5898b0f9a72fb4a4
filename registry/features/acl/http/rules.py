"""Endpoints that translate legacy rules, and check the permissions of the caller's token."""

import asyncio
from typing import Final

from registry.acl.legacy import translate_rules
from registry.acl.permissions import ACCESSES, Permissions
from registry.acl.rules import RULES_LENGTH_MAX
from registry.api_objects.base import ApiObject
from registry.enums import is_one_of
from registry.errors import InvalidRules
from registry.features.acl.http.common import NO_UUID, NOT_FOUND, TOO_LARGE, AclRoutes, find_one
from registry.features.acl.http.tokens import ACCESSOR
from registry.features.acl.state.tokens import GetToken
from registry.http.api import ApiRequest, ApiResponse, index_headers, text_response
from registry.http.operations import PLAIN_TEXT, TEXT, TEXT_MEDIA, Body, ErrorResponse
from registry.http.requests.bodies import UNDECODABLE, json_body, read_json
from registry.http.requests.params import READ
from registry.http.schemas.body_readers import STRICT_BODY, BodyError, record
from registry.values.fields.decoder import ListKind

routes = AclRoutes()

_REQUESTS_MAX: Final = 64


class AuthorizationObject(ApiObject, frozen=True, kw_only=True, omit_defaults=True):
    resource: str
    segment: str = ""
    access: str
    allow: bool


_REQUESTS: Final = ListKind(record(AuthorizationObject, "allow"))

_BAD_RULES: Final = ErrorResponse(400, "Bad request: …")
_NO_RULES: Final = ErrorResponse(500, "The specified token does not have any rules set")
_TOO_MANY: Final = ErrorResponse(400, f"Bad request: send at most {_REQUESTS_MAX} requests at once")
_BAD_RESOURCE: Final = ErrorResponse(400, 'Bad request: Invalid ACL resource requested: "…"')
_BAD_ACCESS: Final = ErrorResponse(400, "Bad request: Invalid access level for … resource: …")
_RULES: Final = Body(TEXT, media=TEXT_MEDIA, required=False, errors=(_BAD_RULES, TOO_LARGE))


@routes.post(
    "/v1/acl/rules/translate",
    _RULES,
    PLAIN_TEXT,
    is_namespaced=True,
    has_secret_ids=True,
    is_consuls=True,
)
async def translate(request: ApiRequest) -> ApiResponse:
    """Rewrite legacy rules in the syntax of policies."""
    (await request.caller.permissions()).validate("acl", "", "read")
    return await _translation((await request.body(RULES_LENGTH_MAX)).decode("utf-8", "replace"))


@routes.get(
    "/v1/acl/rules/translate/",
    ACCESSOR,
    *READ,
    PLAIN_TEXT,
    NOT_FOUND,
    NO_UUID,
    _NO_RULES,
    is_namespaced=True,
    has_secret_ids=True,
)
async def translate_token(request: ApiRequest) -> ApiResponse:
    """Return the rules of a legacy token in the syntax of policies."""
    meta = await find_one(request, GetToken(accessor=ACCESSOR.of(request)))
    if not meta.value.rules:
        raise _NO_RULES.error(headers=index_headers(meta))
    return await _translation(meta.value.rules)


async def _translation(rules: str) -> ApiResponse:
    try:
        return text_response(await asyncio.to_thread(translate_rules, rules))
    except InvalidRules as error:
        raise _BAD_RULES.error(error) from None


@routes.post(
    "/v1/internal/acl/authorize",
    json_body(STRICT_BODY.schema(_REQUESTS)),
    _TOO_MANY,
    _BAD_RESOURCE,
    _BAD_ACCESS,
    is_consuls=True,
)
async def authorize(request: ApiRequest) -> list[AuthorizationObject]:
    """Say for each access whether the request's token allows it in the agent's datacenter."""
    given = await read_json(request) or []
    if isinstance(given, list) and len(given) > _REQUESTS_MAX:
        raise _TOO_MANY.error()
    try:
        requests = STRICT_BODY.read(_REQUESTS, given, "Requests")
    except BodyError as error:
        raise UNDECODABLE.error(error) from None
    permissions = await request.caller.permissions()
    return [AuthorizationObject.of(each, allow=_allows(permissions, each)) for each in requests]


def _allows(permissions: Permissions, asked: AuthorizationObject) -> bool:
    resource = asked.resource
    access = asked.access.lower().replace("-prefix", "-tree")
    if not is_one_of(resource, ACCESSES):
        raise _BAD_RESOURCE.error(resource)
    if not is_one_of(access, ACCESSES[resource]):
        raise _BAD_ACCESS.error(resource, asked.access)
    return permissions.enforced.would_allow(resource, asked.segment, access)
