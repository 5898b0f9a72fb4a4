"""`/v1/acl/token`: creates, reads, changes, clones, lists and deletes tokens."""

from datetime import UTC, datetime, timedelta
from typing import Any, Final

import msgspec

from registry.features.acl.http.common import (
    NO_UUID,
    NOT_FOUND,
    AclRoutes,
    find_one,
    object_body,
    respond_with_one,
)
from registry.features.acl.http.objects import (
    TokenObject,
    expanded_token_object,
    listed_token_object,
    token_object,
)
from registry.features.acl.http.policies import BY_POLICY, INVALID_LINKS
from registry.features.acl.state.tokens import (
    CloneToken,
    CreateToken,
    DeleteToken,
    GetExpandedToken,
    GetOwnToken,
    GetToken,
    ListTokens,
    UpdateToken,
)
from registry.http.api import ApiRequest, Parts, ReadResponse
from registry.http.operations import ErrorResponse, Parameter, QueryFlag, argument, rejections
from registry.http.reads import JsonList, ask, read_response, respond
from registry.http.requests.params import DATACENTER, KNOWN_DATACENTER, NO_PATH, READ
from registry.http.requests.targets import in_datacenter, write
from registry.http.schemas.body_readers import BodyError, duration, fields_of, leaf, read_body, text
from registry.runtime.background import in_background
from registry.runtime.wall_clock import now_ms
from registry.state.base import ReadOptions
from registry.values.acl import DISPLAY_FIELDS, Token
from registry.values.text.times import NO_TIME

routes = AclRoutes(is_namespaced=True, has_secret_ids=True)

ACCESSOR: Final = argument("accessor", "The token's accessor.", "Bad request: Missing token ID")
_BY_ROLE: Final = Parameter("role", "List only those that link the role with this id.")
_BY_METHOD: Final = Parameter("authmethod", "List only those that this auth method made.")
_BY_SERVICE: Final = Parameter(
    "servicename", "List only those with the identity or template of this service."
)
_FILTERS: Final = (BY_POLICY, _BY_ROLE, _BY_METHOD, _BY_SERVICE)
_EXPANDED: Final = QueryFlag("expanded", "Add all policies and roles of the token. Needs acl read.")
_CLONE: Final = "/clone"

_BAD_BODY: Final = ErrorResponse(400, "Bad request: Token decoding failed: …")
_OTHER_ID: Final = ErrorResponse(
    400, "Bad request: Token Accessor ID in URL and payload do not match"
)
_INVALID: Final = rejections(
    "Invalid Token: …",
    "Failed acl token lookup by accessor: …",
    "…Expiration…",
    "AuthMethod field is disallowed outside of Login",
    "Rules cannot be specified for this token",
    "Local tokens are disabled…",
    "Changing a tokens SecretID is not permitted",
    "cannot toggle local mode of …",
    "Cannot …",
)
_SEVERAL_FILTERS: Final = ErrorResponse(
    500, "can only filter by one of policy, role, serviceName, or methodName at a time"
)
_UNDELETABLE: Final = rejections("… not permitted…", "Accessor ID is missing or an invalid UUID")


@leaf(type="string", format="date-time")
def _expiry(value: Any, path: str) -> dict[str, int]:
    """Parse an expiry time into the fields of a `Token`.

    The time zone is stored too. If Terraform read the time back in another zone, it would see a
    change and replace the token.
    """
    if text.read(value, path) == NO_TIME:
        return {}
    try:
        time = datetime.fromisoformat(value)
        since = time - datetime.fromtimestamp(0, UTC)
    except ValueError, TypeError:  # TypeError for a time without a zone
        raise BodyError(f"{path} must be a time such as 2030-01-31T12:00:00Z") from None
    return {
        "expires_ms": max(1, since // timedelta(milliseconds=1)),  # 0 would mean "never"
        "expires_zone_s": int((time.utcoffset() or timedelta()) / timedelta(minutes=1)) * 60,
    }


# Clients send back what they have read. The hash, the creation time and the indexes are ignored.
_FIELDS: Final = fields_of(
    Token,
    "expires_ms",
    "expires_zone_s",
    "created_ms",
    "legacy_type",
    "subject",
    *DISPLAY_FIELDS,
    expiration_time=_expiry,
    expiration_ttl=duration,
    create_time=text,
    hash=text,
)
_SET: Final[Parts] = (
    KNOWN_DATACENTER,
    object_body(_FIELDS, _BAD_BODY),
    NO_PATH,
    *_INVALID,
    *INVALID_LINKS,
)


@routes.put("/v1/acl/token", *_SET, summary="Create a token", is_consuls=True)
@routes.put("/v1/acl/token/", ACCESSOR, *_SET, _OTHER_ID, is_consuls=True)
@routes.put(
    "/v1/acl/token/", ACCESSOR, _CLONE, *_SET, NOT_FOUND, summary="Clone a token", is_consuls=True
)
async def set_token(request: ApiRequest) -> TokenObject:
    """Replace the description and the permissions of a token."""
    given = await read_body(request, _FIELDS, "ACLToken", _BAD_BODY)
    token = msgspec.convert(given | given.get("expiration_time", {}), Token)
    if token.local:  # Reject an unknown `?dc` for a local token. For a global token it is ignored.
        request = in_datacenter(request, KNOWN_DATACENTER.of(request))
    command = _command(ACCESSOR.text_of(request), token, given.get("expiration_ttl", 0))
    return token_object(await write(request, command))


def _command(path: str, token: Token, ttl_ns: int) -> CreateToken | CloneToken | UpdateToken:
    if not path:
        return CreateToken(token=token, ttl_ns=ttl_ns)
    if path.endswith(_CLONE):
        return CloneToken(accessor=path.removesuffix(_CLONE), description=token.description)
    if token.accessor_id not in ("", path):
        raise _OTHER_ID.error()
    return UpdateToken(token=msgspec.structs.replace(token, accessor_id=path), ttl_ns=ttl_ns)


@routes.get("/v1/acl/token/", ACCESSOR, *READ, _EXPANDED, NOT_FOUND, NO_UUID)
async def get_token(request: ApiRequest) -> ReadResponse[TokenObject]:
    """Return a token. Only acl write shows its secret."""
    if _EXPANDED.of(request):
        return await _expanded(request, ACCESSOR.of(request))
    return await respond_with_one(request, GetToken(accessor=ACCESSOR.of(request)), token_object)


@routes.get("/v1/acl/token/self", *READ, _EXPANDED, NOT_FOUND)
async def get_own_token(request: ApiRequest) -> ReadResponse[TokenObject]:
    """Return the token of the request."""
    query = GetOwnToken(secret=request.token)
    if not _EXPANDED.of(request):
        return await respond_with_one(request, query, token_object)
    own = (await ask(request, query, ReadOptions(mode=request.options.mode))).value
    if own is None:
        raise NOT_FOUND.error()
    return await _expanded(request, own.accessor_id)


async def _expanded(request: ApiRequest, accessor: str) -> ReadResponse[TokenObject]:
    query = GetExpandedToken(accessor=accessor)
    config = request.agent.config
    meta = await find_one(request, query)
    if meta.value.token.is_expired(now_ms()):
        raise NOT_FOUND.error()
    shown = await in_background(
        lambda throttle: expanded_token_object(meta.value, config.acl.down_policy, config.node_name)
    )
    return read_response(query, meta, shown)


@routes.get("/v1/acl/tokens", *READ, *_FILTERS, _SEVERAL_FILTERS)
async def list_tokens(request: ApiRequest) -> ReadResponse[list[TokenObject]]:
    """List the tokens. Only acl write shows their secrets."""
    policy, role, method, service = filters = [each.of(request) for each in _FILTERS]
    if sum(map(bool, filters)) > 1:
        raise _SEVERAL_FILTERS.error()
    query = ListTokens(
        at_ms=now_ms(), policy=policy, role=role, auth_method=method, service=service
    )
    return await respond(request, query, JsonList(listed_token_object))


@routes.delete("/v1/acl/token/", ACCESSOR, DATACENTER, *_UNDELETABLE, is_consuls=True)
async def delete_token(request: ApiRequest) -> bool:
    """Delete a token."""
    await write(request, DeleteToken(accessor=ACCESSOR.of(request)))
    return True
