"""The leader's work for logins, and for changes of auth methods and binding rules.

A login exchanges a bearer token of another system for an ACL token. The leader does all of it, and
believes nothing that an agent says about a bearer token. The type of the auth method verifies the
bearer token and returns its claims; `bindings` turns the claims into roles and identities.

A login with a browser has two calls instead, `auth_url` and `callback`, and ends in the same way.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from registry.errors import Overloaded, PermissionDenied, Rejected, TokenNotFound, TooLarge
from registry.features.acl.bindings import (
    Scope,
    bound_token,
    matching_rules,
    name_format_error,
    rule_error,
)
from registry.features.acl.calls import LoginCall, OidcAuthUrlCall, OidcCallbackCall
from registry.features.acl.state.auth_methods import AclAuthMethod
from registry.features.acl.state.login import (
    PREPARATION,
    CompleteLogin,
    DeleteAuthMethod,
    ListBindingRules,
    SetAuthMethod,
    SetBindingRule,
    ShrinkAuthMethod,
    find_method,
)
from registry.hooks import LoginClaims, LoginRefused, LoginType
from registry.plugins.browser_login import BrowserLoginType, LoginCallback, LoginStart
from registry.runtime.background import in_background
from registry.server.acl.secondary import SecondaryAcl
from registry.server.host import ReplicatedState, ServerPlugins
from registry.server.writes.steps import WriteStep, preparation
from registry.state.base import Command, ReadOptions, Refused
from registry.values.acl import Token
from registry.values.text.durations import SECOND
from registry.values.text.quote import quote

logger = logging.getLogger("registry.server.acl")

#: Limits for logins, which any client may attempt: the length of the bearer token, the length of
#: the description with its metadata, and the number of concurrent logins per auth method.
BEARER_LENGTH_MAX: Final = 64 << 10
DESCRIPTION_LENGTH_MAX: Final = 8 << 10
VERIFYING_MAX: Final = 256
#: The length limit for the redirect URI, the description and the client nonce of a browser login.
#: The first two become a part of a URL.
START_LENGTH_MAX: Final = 1 << 10

#: The default `MaxTokenTTL` of an auth method for browsers: a working day.
BROWSER_TOKEN_TTL_NS: Final = 8 * 3600 * SECOND


class Logins:
    """Verifies logins and creates their tokens. Only servers with access control have it."""

    def __init__(
        self,
        state: ReplicatedState,
        plugins: Callable[[], ServerPlugins],
        datacenter: str,
        secondary: SecondaryAcl | None,
    ) -> None:
        self._state = state
        self._datacenter = datacenter
        self._secondary = secondary
        self._plugins = plugins
        self._verifying = Counter[str]()

    async def login(self, call: LoginCall) -> Token:
        """Verify a bearer token and create its ACL token. Raises `Rejected` and `NotLeader`."""
        description = _description(call.meta)
        if len(call.bearer_token) > BEARER_LENGTH_MAX or len(description) > DESCRIPTION_LENGTH_MAX:
            raise TooLarge("BearerToken or Meta is too large")
        method = await self._method(call.auth_method)
        with self._verifying_for(method):
            claims = await self._type_of(method).verify(_config(method), call.bearer_token)
        return await self._new_token(method, claims, description)

    async def auth_url(self, call: OidcAuthUrlCall) -> str:
        """Start a login with a browser, and return the URL to open. Raises as `login` does."""
        if len(call.redirect_uri + call.client_nonce + _description(call.meta)) > START_LENGTH_MAX:
            raise TooLarge("RedirectURI, ClientNonce or Meta is too large")
        method = await self._method(call.auth_method)
        start = LoginStart(method.name, call.redirect_uri, call.client_nonce, call.meta)
        with self._verifying_for(method):
            return await self._browser_type_of(method).start(_config(method), start)

    async def callback(self, call: OidcCallbackCall) -> Token:
        """Finish a login with a browser, and create its ACL token. Raises as `login` does."""
        given = call.state, call.code, call.client_nonce, call.issuer
        if sum(map(len, given)) > BEARER_LENGTH_MAX:
            raise TooLarge("State, Code, ClientNonce or Issuer is too large")
        method = await self._method(call.auth_method)
        callback = LoginCallback(method.name, *given)
        with self._verifying_for(method):
            claims, meta = await self._browser_type_of(method).finish(_config(method), callback)
        return await self._new_token(method, claims, _description(meta, "OIDC login"))

    async def _method(self, name: str) -> AclAuthMethod:
        await self._state.read_barrier(ReadOptions())
        method = find_method(self._state.machine.reader, name)
        if method is None:
            raise TokenNotFound
        self._validate_locality(method)
        return method

    async def _new_token(
        self, method: AclAuthMethod, claims: LoginClaims, description: str
    ) -> Token:
        state = self._state
        scope = self._scope(method)
        _, stored = ListBindingRules(auth_method=method.name).run(state.machine.reader)
        rules = await in_background(
            lambda throttle: matching_rules(
                throttle.through(stored, items_per_look=1), scope, claims
            )
        )
        if not rules:
            logger.warning(
                "a login is denied, because no binding rule matches: "
                'method=%s subject="%s" missing_claims=[%s]',
                method.name,
                claims.subject,
                " ".join(claims.missing),
            )
            raise PermissionDenied
        token = bound_token(rules, method, scope, claims, self._datacenter)
        token = replace(token, description=description)
        result = await state.propose(
            CompleteLogin(token=token, method_index=method.modify_index, rules=rules)
        )
        if isinstance(result, Refused):
            raise PermissionDenied if result.kind == "forbidden" else Rejected(result.reason)
        logger.info(
            'logged in: method=%s accessor=%s subject="%s" name="%s"',
            method.name,
            result.accessor_id,
            result.subject,
            result.name,
        )
        return result

    @contextmanager
    def _verifying_for(self, method: AclAuthMethod) -> Iterator[None]:
        if self._verifying[method.name] >= VERIFYING_MAX:
            raise Overloaded("too many logins at the same time; retry later")
        self._verifying[method.name] += 1
        try:
            yield
        except LoginRefused as refusal:
            raise Rejected(str(refusal)) from None
        finally:
            # `-=` also deletes the key when its count reaches zero.
            self._verifying -= Counter([method.name])

    def preparations(self) -> list[WriteStep]:
        """Return the leader's checks of commands. Each raises `Rejected` for an invalid command."""
        return [
            preparation(PREPARATION.name, SetAuthMethod, self._prepare_method),
            preparation(PREPARATION.name, SetBindingRule, self._prepare_rule),
            preparation(PREPARATION.name, DeleteAuthMethod, self._prepare_deletion),
        ]

    async def _prepare_method(self, command: SetAuthMethod) -> Command:
        await self._state.read_barrier(ReadOptions())  # wait until a new leader has caught up
        method = _accepted(command.outcome(self._state.machine.reader))
        self._validate_locality(method)
        if isinstance(self._type_of(method), BrowserLoginType) and not method.max_token_ttl_ns:
            method = replace(method, max_token_ttl_ns=BROWSER_TOKEN_TTL_NS)
        if error := name_format_error(method, self._scope(method), await self._value_names(method)):
            raise _invalid(error)
        return replace(command, method=method)

    async def _prepare_rule(self, command: SetBindingRule) -> Command:
        await self._state.read_barrier(ReadOptions())
        method = _accepted(command.owner(self._state.machine.reader))
        scope = self._scope(method)
        names = await self._value_names(method)
        if error := await in_background(lambda throttle: rule_error(command.rule, scope, names)):
            raise Rejected(error)
        return command

    async def _prepare_deletion(self, command: DeleteAuthMethod) -> Command:
        await self._state.read_barrier(ReadOptions())
        step = ShrinkAuthMethod(name=command.name, only_local=self._secondary is not None)
        while await self._state.propose(step) is True:
            pass
        return replace(command, only_local=step.only_local)

    def _validate_locality(self, method: AclAuthMethod) -> None:
        if self._secondary is None:
            return
        self._secondary.validate_local_tokens()
        if method.token_locality == "global":
            raise _invalid("TokenLocality 'global' can only be used in the primary datacenter")

    async def _value_names(self, method: AclAuthMethod) -> list[str]:
        try:
            return list(await self._type_of(method).value_names(_config(method)))
        except ValueError as error:
            raise _invalid(str(error)) from None

    def _browser_type_of(self, method: AclAuthMethod) -> BrowserLoginType:
        kind = self._type_of(method)
        if not isinstance(kind, BrowserLoginType):
            raise Rejected(f"the auth method {quote(method.name)} does not have the type oidc")
        return kind

    def _scope(self, method: AclAuthMethod) -> Scope:
        return Scope.of(self._type_of(method))

    def _type_of(self, method: AclAuthMethod) -> LoginType:
        types = {kind.name: kind for kind in self._plugins().login_types}
        if method.type not in types:
            raise _invalid(f"Type should be one of: [{' '.join(sorted(types))}]")
        return types[method.type]


def _accepted(found: AclAuthMethod | Refused) -> AclAuthMethod:
    if isinstance(found, Refused):
        raise Rejected(found.reason)
    return found


def _invalid(reason: str) -> Rejected:
    return Rejected(f"Invalid Auth Method: {reason}")


def _config(method: AclAuthMethod) -> dict[str, Any]:
    try:
        return msgspec.json.decode(method.config, type=dict[str, Any])
    except (msgspec.MsgspecError, RecursionError) as error:
        raise _invalid(f"error decoding config: {error}") from None


def _description(meta: dict[str, str], way: str = "login") -> str:
    details = f": {msgspec.json.encode(meta, order='sorted').decode()}" if meta else ""
    return f"token created via {way}{details}"
