"""Replaces the `{cipher}` values of one answer, if the token of the request may read them."""

import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from logging import Logger
from typing import Any, Final

import msgspec
from starlette.requests import Request

from registry.errors import NotFound, PermissionDenied
from registry.hooks import PluginContext
from registry.plugin_api import Api, Permissions

from .ciphers import MARK
from .settings import Settings
from .sources import Source

#: The most encrypted values in one answer. It bounds the time that a request can spend on RSA.
VALUES_MAX: Final = 1000
#: Spring's server gives this value to `invalid.NAME` if it cannot decrypt `NAME`.
UNAVAILABLE: Final = "<n/a>"

#: The longest name of an application that can have files.
_NAME_MAX: Final = 128


class Decrypter:
    """Decrypts the values of one application. Its methods take CPU time: call them in a thread."""

    def __init__(
        self, settings: Settings, repository: str, *, denial: str, warn: Callable[[str], None]
    ) -> None:
        self._key = settings.keys.get(repository)
        self._denial = denial  # why the client gets no plain text, or ""
        self._warn = warn
        self._repository = repository
        self._is_off = repository in settings.decrypted_by_clients
        self._count = 0

    @classmethod
    async def of(
        cls, request: Request, app: str, profiles: Sequence[str], repository: str
    ) -> Decrypter:
        """Create a decrypter, which decrypts only if the token may read each profile's secrets."""
        context: PluginContext[Settings] = request.state.context
        permissions = await request.state.api.permissions()
        parts = ["default", *(f"profile/{it}" for it in profiles if it and it != "default")]
        prefixes = (f"config/{app}/{part}/".encode() for part in parts)
        may_read = all(
            permissions.allows("key", each, "read-secret")
            and not permissions.hides_some("secret", each)
            for each in prefixes
        )
        denial = ""
        if request.state.caller.datacenter != context.datacenter:
            # The permissions and the keys are those of the agent's own datacenter.
            denial = "it belongs to another datacenter; ask an agent there"
        elif not may_read:
            denial = "the token lacks read-secret on the application and its profiles"
        elif other := await _denied_other_name(request.state.api, permissions, app, profiles):
            denial = f"{other} has the same file, and the token lacks read-secret on {other}"
        return cls(
            context.settings,
            repository,
            denial=denial,
            warn=lambda reason: _warn_once(context.logger, app, reason),
        )

    def decrypted(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Decrypt the values. If that fails for NAME, `invalid.NAME` takes its place."""
        found = {}
        for name, value in values.items():
            if self._is_off or not (isinstance(value, str) and value.startswith(MARK)):
                found[name] = value
            elif (plain := self._plain(value)) is not None:
                found[name] = plain
            else:
                found[f"invalid.{name}"] = UNAVAILABLE
        return found

    def _plain(self, value: str) -> str | None:
        self._count += 1
        if self._key is None:
            self._warn(f"plugins.settings.spring-config.keys lacks {self._repository!r}")
        elif self._denial:
            self._warn(self._denial)
        elif self._count > VALUES_MAX:
            self._warn(f"it has over {VALUES_MAX} of them")
        elif (plain := self._key.decrypt(value)) is None:
            self._warn(f"the key of {self._repository!r} does not fit")
        else:
            return plain
        return None


async def _denied_other_name(
    api: Api, permissions: Permissions, app: str, profiles: Sequence[str]
) -> str:
    """Return an application that has one of the same files, but whose secrets are denied; or "".

    For example, `shop-prod.yml` belongs to both `shop` and `shop-prod`, unless the manifest lists
    `shop-prod`. Only a token whose rule for secrets covers both names is held to its `deny` rules.
    """
    for stem in app, *(f"{app}-{each}" for each in profiles):
        for name, profile in _readings(stem):
            part = f"profile/{profile}" if profile else "default"
            if (
                name != app
                and permissions.hides_some("secret", f"config/{name}/{part}/".encode())
                and permissions.allows("key", f"config/{min(name, app)}", "read-secret")
                and stem in await _stems(api, name, profile)
            ):
                return name
    return ""


def _readings(stem: str) -> Iterator[tuple[str, str]]:
    """Yield each application and profile that a file with this stem can stand for."""
    if len(stem) <= _NAME_MAX:
        yield stem, ""
    for at in range(1, min(len(stem), _NAME_MAX + 1)):
        if stem[at] == "-":
            yield stem[:at], stem[at + 1 :]


async def _stems(api: Api, app: str, profile: str) -> set[str]:
    # If the token may not even read `app`, the servers have already applied that rule.
    with suppress(NotFound, PermissionDenied):
        found = await api.configurations.get(app, [profile], format="spring-sources", masked=True)
        sources = msgspec.json.decode(found.body, type=list[Source])
        return {posixpath.splitext(posixpath.basename(each.path))[0] for each in sources}
    return set()


@lru_cache(maxsize=1024)
def _warn_once(logger: Logger, app: str, reason: str) -> None:
    logger.warning("A {cipher} value is served as invalid, because %s: app=%r", reason, app)
