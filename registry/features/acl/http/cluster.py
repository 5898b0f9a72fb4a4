"""`/v1/acl/bootstrap`, `/v1/acl/replication`, and the tokens that agents use."""

from typing import Final

from registry.api_objects.base import ApiObject
from registry.api_objects.keys import TokensInUse
from registry.calls.syncs import AgentTokensCall
from registry.features.acl.calls import AclBootstrapCall, AclReplicationCall
from registry.features.acl.http.common import AclRoutes
from registry.features.acl.http.objects import TokenObject, token_object
from registry.http.api import ApiRequest
from registry.http.operations import ErrorResponse, rejections
from registry.http.requests.bodies import UNDECODABLE, decode_json, json_body, json_bytes
from registry.http.requests.params import DATACENTER
from registry.http.schemas.body_readers import (
    BodyError,
    fields_of,
    object_schema,
    read_fields,
)
from registry.http.schemas.objects import derived_from
from registry.values.acl import AclReplicationStatus
from registry.values.text.times import time_text

routes = AclRoutes(is_namespaced=True, has_secret_ids=True)

_DONE: Final = ErrorResponse(
    403, "Permission denied: ACL bootstrap no longer allowed (reset index: …)"
)


class BootstrapTokenObject(TokenObject, frozen=True):
    id: str  # the secret again, for clients of the old ACL system


@derived_from(
    AclReplicationStatus,
    "last_error_message",
    last_success_ms="LastSuccess",
    last_error_ms="LastError",
)
class _ReplicationFacts(ApiObject, frozen=True):
    last_success_ms: str
    last_error_ms: str


class AclReplicationObject(_ReplicationFacts, frozen=True, omit_defaults=True):
    last_error_message: str = ""


_BOOTSTRAP_FIELDS: Final = fields_of(AclBootstrapCall, "hop")


@routes.put(
    "/v1/acl/bootstrap",
    json_body(object_schema(_BOOTSTRAP_FIELDS), required=False),
    _DONE,
    *rejections("Invalid bootstrap reset …", "Invalid Token: …"),
    is_consuls=True,
)
async def bootstrap(request: ApiRequest) -> BootstrapTokenObject:
    """Create the first management token."""
    body = decode_json(await json_bytes(request) or b"{}") or {}
    try:
        given = read_fields(body, _BOOTSTRAP_FIELDS, "BootstrapRequest")
    except BodyError as error:
        raise UNDECODABLE.error(error) from None
    token = await request.caller.ask(AclBootstrapCall(**given))
    return BootstrapTokenObject.of(token_object(token), id=token.secret_id)


@routes.get("/v1/acl/replication", DATACENTER)
async def replication(request: ApiRequest) -> AclReplicationObject:
    """Return the state of the replication from the primary datacenter."""
    status = await request.caller.ask(AclReplicationCall())
    success = time_text(status.last_success_ms)
    error = time_text(status.last_error_ms)
    return AclReplicationObject.of(status, last_success_ms=success, last_error_ms=error)


@routes.get("/v1/internal/acl/agent-tokens", DATACENTER)
async def agent_tokens(request: ApiRequest) -> TokensInUse:
    """List the accessors of the tokens that live agents use. It needs `acl:read`."""
    return await request.caller.ask(AgentTokensCall())
