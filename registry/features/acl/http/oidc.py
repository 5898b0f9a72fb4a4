"""`/v1/acl/oidc`: login with a browser. These endpoints need no permission."""

from typing import Final

import msgspec

from registry.features.acl.calls import OidcAuthUrlCall, OidcCallbackCall
from registry.features.acl.http.common import (
    BAD_LOGIN,
    DENIED,
    NOT_FOUND,
    AclRoutes,
    object_body,
)
from registry.features.acl.http.objects import TokenObject, token_object
from registry.features.acl.state.auth_methods import AclAuthMethod
from registry.features.acl.state.login import ListOidcMethods
from registry.http.api import ApiRequest, ReadResponse
from registry.http.operations import rejections
from registry.http.reads import JsonList, respond
from registry.http.requests.params import DATACENTER, READ
from registry.http.schemas.body_readers import fields_of, read_body

routes = AclRoutes(is_namespaced=True)


class OidcMethodObject(msgspec.Struct, frozen=True, rename="pascal"):
    name: str
    display_name: str


class AuthUrlObject(msgspec.Struct, frozen=True):
    url: str = msgspec.field(name="AuthURL")


def _method_object(method: AclAuthMethod) -> OidcMethodObject:
    return OidcMethodObject(method.name, method.display_name)


_START_FIELDS: Final = fields_of(OidcAuthUrlCall, "hop")
_CALLBACK_FIELDS: Final = fields_of(OidcCallbackCall, "hop")


@routes.get("/v1/acl/oidc/methods", *READ)
async def list_oidc_methods(request: ApiRequest) -> ReadResponse[list[OidcMethodObject]]:
    """List the names of the auth methods of the type `oidc`, for a sign-in page."""
    return await respond(request, ListOidcMethods(), JsonList(_method_object))


@routes.post(
    "/v1/acl/oidc/auth-url",
    DATACENTER,
    object_body(_START_FIELDS, BAD_LOGIN),
    NOT_FOUND,
    *rejections("error …", "the …", "Invalid Auth Method: …"),
    is_consuls=True,
)
async def oidc_auth_url(request: ApiRequest) -> AuthUrlObject:
    """Start a login, and return the provider's URL to open in a browser."""
    given = await read_body(request, _START_FIELDS, "ACLOIDCAuthURLParams", BAD_LOGIN)
    return AuthUrlObject(await request.caller.ask(OidcAuthUrlCall(**given)))


@routes.post(
    "/v1/acl/oidc/callback",
    DATACENTER,
    object_body(_CALLBACK_FIELDS, BAD_LOGIN),
    NOT_FOUND,
    DENIED,
    *rejections("error …", "no …", "the …", "computed …", "Invalid Auth Method: …"),
    is_consuls=True,
)
async def oidc_callback(request: ApiRequest) -> TokenObject:
    """Exchange the `state` and `code` with which the browser has returned for an ACL token.

    `Issuer` is the parameter `iss` of that redirect; send it if there is one.
    """
    given = await read_body(request, _CALLBACK_FIELDS, "ACLOIDCCallbackParams", BAD_LOGIN)
    return token_object(await request.caller.ask(OidcCallbackCall(**given)))
