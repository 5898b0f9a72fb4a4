"""A login type for people, who sign in at a provider with their browser.

Only built-in features may return this type from `registry_login_types`, because its functions run
on the leader's event loop, without isolation.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple

from registry.hooks import LoginClaims, LoginType


class LoginStart(NamedTuple):
    """The parameters with which a client starts a browser login."""

    auth_method: str
    redirect_uri: str
    client_nonce: str  # a secret of the client, which it must repeat in the callback
    meta: dict[str, str]


class LoginCallback(NamedTuple):
    """The parameters with which a client finishes a login, after the browser has returned."""

    auth_method: str
    state: str
    code: str
    client_nonce: str
    issuer: str = ""  # the parameter `iss`, if the provider has sent it


class VerifiedLogin(NamedTuple):
    claims: LoginClaims
    meta: dict[str, str]  # the metadata given at the start of the login


class BrowserLoginType(LoginType, frozen=True, kw_only=True):
    """A login in two steps: before and after the browser visits the provider.

    Both functions receive the `Config` of the auth method, and may raise `LoginRefused`.

    They may run on different servers, if the leader changes during a login.
    """

    #: Returns the URL to open in the browser.
    start: Callable[[Mapping[str, Any], LoginStart], Awaitable[str]]
    finish: Callable[[Mapping[str, Any], LoginCallback], Awaitable[VerifiedLogin]]
