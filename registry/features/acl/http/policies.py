"""`/v1/acl/policy` and `/v1/acl/role`. Each write goes to the primary datacenter."""

from typing import Final
from urllib.parse import unquote

import msgspec

from registry.features.acl.http.common import (
    NO_UUID,
    NOT_FOUND,
    UNKNOWN_WORD,
    AclRoutes,
    new_rules,
    object_body,
    respond_with_one,
)
from registry.features.acl.http.objects import (
    ListedPolicyObject,
    PolicyObject,
    RoleObject,
    listed_policy_object,
    policy_object,
    role_object,
)
from registry.features.acl.state.policies import (
    DeletePolicy,
    DeleteRole,
    GetPolicy,
    GetRole,
    ListPolicies,
    ListRoles,
    SetPolicy,
    SetRole,
)
from registry.http.api import ApiRequest, Parts, ReadResponse
from registry.http.operations import ErrorResponse, Parameter, argument, rejections
from registry.http.reads import JsonList, respond
from registry.http.requests.params import KNOWN_DATACENTER, READ
from registry.http.requests.targets import write
from registry.http.schemas.body_readers import fields_of, read_body, text
from registry.values.acl import DISPLAY_FIELDS, AclLink, AclRole, Policy

routes = AclRoutes(is_namespaced=True, has_secret_ids=True)

BY_POLICY: Final = Parameter("policy", "List only those that link the policy with this id.")
INVALID_LINKS: Final = rejections(
    "No such …", "Too many …", "Service identity …", "Node identity …", "… templated policy …"
)

_POLICY_ID: Final = argument("id", "The id of the policy.", "Bad request: Missing policy ID")
_POLICY_NAME: Final = argument("name", "The policy's name.", "Bad request: Missing policy Name")
_ROLE_ID: Final = argument("id", "The id of the role.", "Bad request: Missing role ID")
_ROLE_NAME: Final = argument("name", "The role's name.", "Bad request: Missing role Name")

_BAD_POLICY: Final = ErrorResponse(400, "Bad request: Policy decoding failed: …")
_BAD_ROLE: Final = ErrorResponse(400, "Bad request: Role decoding failed: …")
_ID_GIVEN: Final = ErrorResponse(
    400, "Bad request: Cannot specify the ID when creating a new policy"
)
_OTHER_ID: Final = ErrorResponse(400, "Bad request: … ID in URL and payload do not match")
_BUILTIN: Final = ErrorResponse(500, "… the builtin … policy…")
# A lookup by name answers 404. For an id, old clients expect "403 (ACL not found)" instead.
_NO_NAME: Final = ErrorResponse(404, "Requested policy does not exist: ACL not found")
_NO_ROLE: Final = ErrorResponse(404)

# Clients send back what they have read. The hash and the indexes are ignored.
_POLICY_FIELDS: Final = fields_of(Policy, *DISPLAY_FIELDS, hash=text)
_ROLE_FIELDS: Final = fields_of(AclRole, *DISPLAY_FIELDS, hash=text)

_SET: Final[Parts] = (KNOWN_DATACENTER, _OTHER_ID, *rejections("Invalid …", "cannot find …"))
_SET_POLICY: Final[Parts] = (
    *_SET,
    object_body(_POLICY_FIELDS, _BAD_POLICY),
    ErrorResponse(500, "Failed to parse ACL rules: …"),
    UNKNOWN_WORD,
    _ID_GIVEN,
)
_SET_ROLE: Final[Parts] = (*_SET, object_body(_ROLE_FIELDS, _BAD_ROLE), *INVALID_LINKS)


@routes.put("/v1/acl/policy", *_SET_POLICY, summary="Create a policy", is_consuls=True)
@routes.put("/v1/acl/policy/", _POLICY_ID, *_SET_POLICY, _BUILTIN, is_consuls=True)
async def set_policy(request: ApiRequest) -> PolicyObject:
    """Replace a policy."""
    given = await read_body(request, _POLICY_FIELDS, "ACLPolicy", _BAD_POLICY)
    policy_id = _POLICY_ID.text_of(request)
    if given.get("id", "") not in ("", policy_id):
        raise _OTHER_ID.error("Policy") if policy_id else _ID_GIVEN.error()
    policy = msgspec.convert({**given, "id": policy_id}, Policy)
    rules = await new_rules(request, policy.rules, policy.name)
    policy = msgspec.structs.replace(policy, rules=rules)
    return policy_object(await write(request, SetPolicy(policy=policy)))


@routes.get("/v1/acl/policy/", _POLICY_ID, *READ, NOT_FOUND, NO_UUID)
async def get_policy(request: ApiRequest) -> ReadResponse[PolicyObject]:
    """Return a policy."""
    return await respond_with_one(
        request, GetPolicy(link=AclLink(_POLICY_ID.of(request))), policy_object
    )


@routes.get("/v1/acl/policy/name/", _POLICY_NAME, *READ, _NO_NAME)
async def get_named_policy(request: ApiRequest) -> ReadResponse[PolicyObject]:
    """Return a policy, given its name."""
    # The Go client escapes the "/" of a name twice.
    query = GetPolicy(link=AclLink(name=unquote(_POLICY_NAME.of(request))))
    return await respond_with_one(request, query, policy_object, _NO_NAME)


@routes.get("/v1/acl/policies", *READ)
async def list_policies(request: ApiRequest) -> ReadResponse[list[ListedPolicyObject]]:
    """List the policies, without their rules."""
    return await respond(request, ListPolicies(), JsonList(listed_policy_object))


@routes.delete("/v1/acl/policy/", _POLICY_ID, KNOWN_DATACENTER, NO_UUID, _BUILTIN, is_consuls=True)
async def delete_policy(request: ApiRequest) -> bool:
    """Delete a policy."""
    await write(request, DeletePolicy(id=_POLICY_ID.of(request)))
    return True


@routes.put("/v1/acl/role", *_SET_ROLE, summary="Create a role", is_consuls=True)
@routes.put("/v1/acl/role/", _ROLE_ID, *_SET_ROLE, is_consuls=True)
async def set_role(request: ApiRequest) -> RoleObject:
    """Replace a role."""
    given = await read_body(request, _ROLE_FIELDS, "ACLRole", _BAD_ROLE)
    role_id = _ROLE_ID.text_of(request)
    if given.get("id", "") not in ("", role_id):
        raise _OTHER_ID.error("Role")
    role = msgspec.convert({**given, "id": role_id}, AclRole)
    return role_object(await write(request, SetRole(role=role)))


@routes.get("/v1/acl/role/", _ROLE_ID, *READ, _NO_ROLE, NO_UUID)
async def get_role(request: ApiRequest) -> ReadResponse[RoleObject]:
    """Return a role."""
    query = GetRole(link=AclLink(_ROLE_ID.of(request)))
    return await respond_with_one(request, query, role_object, _NO_ROLE)


@routes.get("/v1/acl/role/name/", _ROLE_NAME, *READ, _NO_ROLE)
async def get_named_role(request: ApiRequest) -> ReadResponse[RoleObject]:
    """Return a role, given its name."""
    query = GetRole(link=AclLink(name=_ROLE_NAME.of(request)))
    return await respond_with_one(request, query, role_object, _NO_ROLE)


@routes.get("/v1/acl/roles", *READ, BY_POLICY)
async def list_roles(request: ApiRequest) -> ReadResponse[list[RoleObject]]:
    """List the roles."""
    return await respond(request, ListRoles(policy=BY_POLICY.of(request)), JsonList(role_object))


@routes.delete("/v1/acl/role/", _ROLE_ID, KNOWN_DATACENTER, NO_UUID, is_consuls=True)
async def delete_role(request: ApiRequest) -> bool:
    """Delete a role."""
    await write(request, DeleteRole(id=_ROLE_ID.of(request)))
    return True
