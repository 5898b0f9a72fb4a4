"""Wraps the login types of plugins, so that their failures cannot harm the agent."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from registry.errors import RegistryError
from registry.hooks import LoginClaims, LoginRefused, LoginType
from registry.plugins.record import PluginRecord
from registry.plugins.results import returning

#: Time limit for one call. The plugin may have to ask another system.
LOGIN_LIMIT_S = 10.0


def isolate_login_type(kind: LoginType, record: PluginRecord, hook: str) -> LoginType:
    """Wrap a login type to be async. `verify` returns valid claims or raises `LoginRefused`."""
    call = partial(record.invoker.call_isolated, hook, limit_s=LOGIN_LIMIT_S)

    async def value_names(config: Mapping[str, Any]) -> Any:
        return await call(
            returning(list[str], kind.value_names),
            config,
            name=f"{kind.name}.value_names",
            allowed_errors=(ValueError,),
        )

    async def verify(config: Mapping[str, Any], bearer_token: str) -> Any:
        try:
            return await call(
                returning(LoginClaims, kind.verify),
                config,
                bearer_token,
                name=f"{kind.name}.verify",
                allowed_errors=(LoginRefused,),
            )
        except RegistryError as error:
            # Hide the reason: it may quote the configuration, and the client is not logged in.
            raise LoginRefused("the auth method has failed; see the log of the leader") from error

    # Call `probe` without the circuit breaker, so that its timeouts cannot pause logins.
    probe = kind.probe and partial(
        record.invoker.call, hook, kind.probe, limit_s=LOGIN_LIMIT_S, allowed_errors=(LoginRefused,)
    )
    return replace(kind, value_names=value_names, verify=verify, probe=probe)
