"""`/v1/acl/auth-method`, `/v1/acl/binding-rule`, and login and logout."""

from typing import Any, Final

import msgspec
from msgspec import UNSET, UnsetType

from registry.api_objects.base import ApiObject
from registry.features.acl.calls import LoginCall
from registry.features.acl.http.common import (
    BAD_LOGIN,
    DENIED,
    NO_UUID,
    NOT_FOUND,
    AclRoutes,
    object_body,
    respond_with_one,
)
from registry.features.acl.http.objects import (
    TemplateVariablesObject,
    TokenObject,
    token_object,
    variables_object,
)
from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.features.acl.state.login import (
    DeleteAuthMethod,
    DeleteBindingRule,
    GetAuthMethod,
    GetBindingRule,
    ListAuthMethods,
    ListBindingRules,
    Logout,
    SetAuthMethod,
    SetBindingRule,
)
from registry.features.acl.state.tokens import GetOwnToken
from registry.http.api import ApiRequest, Part, ReadResponse
from registry.http.operations import ErrorResponse, Parameter, argument, rejections
from registry.http.reads import JsonList, ask, respond
from registry.http.requests.params import DATACENTER, READ
from registry.http.requests.targets import in_datacenter, write
from registry.http.schemas.body_readers import (
    STRICT_BODY,
    BodyError,
    anything,
    fields_of,
    leaf,
    read_body,
)
from registry.http.schemas.objects import derived_from
from registry.state.base import ReadOptions
from registry.values.fields.decoder import MapKind
from registry.values.text.durations import format_duration

routes = AclRoutes(is_namespaced=True, has_secret_ids=True)


@derived_from(AclAuthMethod, "config")
class ListedAuthMethodObject(ApiObject, frozen=True):
    display_name: str | UnsetType
    description: str | UnsetType
    max_token_ttl_ns: str | UnsetType
    token_locality: str | UnsetType
    token_name_format: str | UnsetType


@derived_from(AclAuthMethod)
class AuthMethodObject(ListedAuthMethodObject, frozen=True):
    config: dict[str, Any]


@derived_from(BindingRule)
class BindingRuleObject(ApiObject, frozen=True):
    bind_vars: TemplateVariablesObject | UnsetType


def _listed_method_object(method: AclAuthMethod) -> ListedAuthMethodObject:
    ttl_ns = method.max_token_ttl_ns
    optional = ("display_name", "description", "token_locality", "token_name_format")
    return ListedAuthMethodObject.of(
        method,
        max_token_ttl_ns=format_duration(ttl_ns) if ttl_ns else UNSET,
        **{name: getattr(method, name) or UNSET for name in optional},
    )


def _method_object(method: AclAuthMethod) -> AuthMethodObject:
    config = msgspec.json.decode(method.config)
    return AuthMethodObject.of(_listed_method_object(method), config=config)


def _rule_object(rule: BindingRule) -> BindingRuleObject:
    return BindingRuleObject.of(rule, bind_vars=variables_object(rule.bind_vars))


@leaf(type="object")
def _config_text(value: Any, path: str) -> str:
    config = STRICT_BODY.read(MapKind(anything), value, path)
    try:
        return msgspec.json.encode(config, order="sorted").decode()
    except RecursionError:
        raise BodyError(f"{path} is nested too deeply") from None


_NAME: Final = argument("name", "The method's name.", "Bad request: Missing auth method name")
_RULE_ID: Final = argument("id", "The id of the rule.", "Bad request: Missing binding rule ID")
_BY_METHOD: Final = Parameter("authmethod", "List only the rules of this auth method.")

_BAD_METHOD: Final = ErrorResponse(400, "Bad request: AuthMethod decoding failed: …")
_BAD_RULE: Final = ErrorResponse(400, "Bad request: BindingRule decoding failed: …")
_MISMATCH: Final = ErrorResponse(400, "Bad request: … in URL and payload do not match")
_MISSING: Final = ErrorResponse(404)

_METHOD_FIELDS: Final = fields_of(AclAuthMethod, config=_config_text)
_RULE_FIELDS: Final = fields_of(BindingRule)
_LOGIN_FIELDS: Final = fields_of(LoginCall, "hop")

_SET: Final[tuple[Part, ...]] = (DATACENTER, _MISMATCH, *rejections("Invalid …", "… is immutable"))
_SET_METHOD: Final[tuple[Part, ...]] = (
    *_SET,
    object_body(_METHOD_FIELDS, _BAD_METHOD),
    *rejections("MaxTokenTTL …", "Local tokens are disabled…"),
)
_SET_RULE: Final[tuple[Part, ...]] = (
    *_SET,
    object_body(_RULE_FIELDS, _BAD_RULE),
    *rejections("cannot find …", "invalid Binding Rule: Selector is invalid: …"),
)


@routes.put("/v1/acl/auth-method", *_SET_METHOD, summary="Create an auth method", is_consuls=True)
@routes.put("/v1/acl/auth-method/", _NAME, *_SET_METHOD, is_consuls=True)
async def set_auth_method(request: ApiRequest) -> AuthMethodObject:
    """Create or replace an auth method."""
    given = await read_body(request, _METHOD_FIELDS, "ACLAuthMethod", _BAD_METHOD)
    if name := _NAME.text_of(request):
        if given.get("name", "") not in ("", name):
            raise _MISMATCH.error("AuthMethod Name")
        given["name"] = name
    return _method_object(await write(request, SetAuthMethod(method=AclAuthMethod(**given))))


@routes.get("/v1/acl/auth-method/", _NAME, *READ, _MISSING)
async def get_auth_method(request: ApiRequest) -> ReadResponse[AuthMethodObject]:
    """Return an auth method."""
    return await respond_with_one(
        request, GetAuthMethod(name=_NAME.of(request)), _method_object, _MISSING
    )


@routes.get("/v1/acl/auth-methods", *READ)
async def list_auth_methods(request: ApiRequest) -> ReadResponse[list[ListedAuthMethodObject]]:
    """List the auth methods, without their configuration."""
    return await respond(request, ListAuthMethods(), JsonList(_listed_method_object))


@routes.delete("/v1/acl/auth-method/", _NAME, DATACENTER, is_consuls=True)
async def delete_auth_method(request: ApiRequest) -> bool:
    """Delete an auth method, with its binding rules and its tokens."""
    await write(request, DeleteAuthMethod(name=_NAME.of(request)))
    return True


@routes.put("/v1/acl/binding-rule", *_SET_RULE, summary="Create a binding rule", is_consuls=True)
@routes.put("/v1/acl/binding-rule/", _RULE_ID, *_SET_RULE, is_consuls=True)
async def set_binding_rule(request: ApiRequest) -> BindingRuleObject:
    """Replace a binding rule."""
    given = await read_body(request, _RULE_FIELDS, "ACLBindingRule", _BAD_RULE)
    rule_id = _RULE_ID.text_of(request)
    if given.pop("id", "") not in ("", rule_id):
        raise _MISMATCH.error("BindingRule ID")
    command = SetBindingRule(rule=BindingRule(id=rule_id, **given))
    return _rule_object(await write(request, command))


@routes.get("/v1/acl/binding-rule/", _RULE_ID, *READ, _MISSING, NO_UUID)
async def get_binding_rule(request: ApiRequest) -> ReadResponse[BindingRuleObject]:
    """Return a binding rule."""
    query = GetBindingRule(id=_RULE_ID.of(request))
    return await respond_with_one(request, query, _rule_object, _MISSING)


@routes.get("/v1/acl/binding-rules", *READ, _BY_METHOD)
async def list_binding_rules(request: ApiRequest) -> ReadResponse[list[BindingRuleObject]]:
    """List the binding rules."""
    query = ListBindingRules(auth_method=_BY_METHOD.of(request))
    return await respond(request, query, JsonList(_rule_object))


@routes.delete("/v1/acl/binding-rule/", _RULE_ID, DATACENTER, NO_UUID, is_consuls=True)
async def delete_binding_rule(request: ApiRequest) -> bool:
    """Delete a binding rule."""
    await write(request, DeleteBindingRule(id=_RULE_ID.of(request)))
    return True


@routes.post(
    "/v1/acl/login",
    DATACENTER,
    object_body(_LOGIN_FIELDS, BAD_LOGIN),
    NOT_FOUND,
    DENIED,
    *rejections("missing jwt", "error …", "no …", "the …", "computed …", "Invalid Auth Method: …"),
    is_consuls=True,
)
async def login(request: ApiRequest) -> TokenObject:
    """Exchange a bearer token for an ACL token. This needs no permission."""
    given = await read_body(request, _LOGIN_FIELDS, "ACLLoginParams", BAD_LOGIN)
    return token_object(await request.caller.ask(LoginCall(**given)))


@routes.post("/v1/acl/logout", DATACENTER, NOT_FOUND, DENIED, is_consuls=True)
async def logout(request: ApiRequest) -> bool:
    """Delete the token of this request, which must come from a login."""
    query = GetOwnToken(secret=request.token)
    config = request.agent.config
    own = await ask(request, query, ReadOptions())
    if own.value is None and config.datacenter != config.primary_datacenter:
        # Ask the primary datacenter, since a new global token may not be replicated yet. Answering
        # "not found" would leave the token valid.
        request = in_datacenter(request, config.primary_datacenter)
        own = await ask(request, query, ReadOptions())
    if own.value is None:
        raise NOT_FOUND.error()
    await write(request, Logout(accessor=own.value.accessor_id))
    return True
