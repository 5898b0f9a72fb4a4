"""The calls to the leader that need no token: bootstrap, login, and the state of replication."""

from typing import override

import msgspec

from registry.calls.base import LeaderCall
from registry.state.acl.declarations import any_token
from registry.values.acl import AclReplicationStatus, Token


class AclBootstrapCall(LeaderCall[Token], frozen=True, array_like=True):
    """Creates the first management token. Raises `PermissionDenied` the second time."""

    rpc_name = "ACL.BootstrapTokens"
    is_write = True
    method = "acl-bootstrap"
    repeatable = False
    authorize = any_token
    ignores_token = True

    bootstrap_secret: str = ""  # "" for a random secret


class AclReplicationCall(LeaderCall[AclReplicationStatus], frozen=True, array_like=True):
    """Asks the leader about the replication from the primary datacenter."""

    method = "acl-replication"
    authorize = any_token
    ignores_token = True


class LoginCall(LeaderCall[Token], frozen=True, array_like=True):
    """Makes the leader verify a bearer token. The answer is a new ACL token."""

    rpc_name = "ACL.Login"
    is_write = True
    method = "login"
    repeatable = False
    takes_s = 10.0  # the time that a login type has to verify the token
    authorize = any_token
    ignores_token = True

    auth_method: str = ""
    bearer_token: str = ""
    meta: dict[str, str] = msgspec.field(default_factory=dict)

    @override
    def __repr__(self) -> str:
        return f"LoginCall(auth_method={self.auth_method!r})"  # keeps the bearer token out of logs


class OidcAuthUrlCall(LeaderCall[str], frozen=True, array_like=True):
    """Starts a login with a browser. The answer is the URL to open."""

    rpc_name = "ACL.OIDCAuthURL"
    method = "oidc-auth-url"
    takes_s = 20.0  # time to fetch the provider's discovery document and keys
    authorize = any_token
    ignores_token = True

    auth_method: str = ""
    redirect_uri: str = ""
    client_nonce: str = ""
    meta: dict[str, str] = msgspec.field(default_factory=dict)

    @override
    def __repr__(self) -> str:
        return f"OidcAuthUrlCall(auth_method={self.auth_method!r})"


class OidcCallbackCall(LeaderCall[Token], frozen=True, array_like=True):
    """Makes the leader redeem a code at the provider. The answer is a new ACL token."""

    rpc_name = "ACL.OIDCCallback"
    is_write = True
    method = "oidc-callback"
    repeatable = False
    takes_s = 30.0  # includes redeeming the code and fetching UserInfo
    authorize = any_token
    ignores_token = True

    auth_method: str = ""
    state: str = ""
    code: str = ""
    client_nonce: str = ""
    issuer: str = ""

    @override
    def __repr__(self) -> str:
        return f"OidcCallbackCall(auth_method={self.auth_method!r})"
