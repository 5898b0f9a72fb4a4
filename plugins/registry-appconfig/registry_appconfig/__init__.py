"""Returns an application's whole configuration in one request, merged from layers of the KV store.

`layers` defines which keys belong to a configuration and which layer wins, `references` resolves
references in values, and `formats` writes the result; all three are pure functions. `reading` reads
a consistent state of the layers from the agent and waits for changes, `route` is the endpoint, and
`commands` and `supervisor` implement `registry appconfig render` and `exec`.
"""

from __future__ import annotations

import msgspec

from registry.hooks import CliCommand, HttpRoute, hookimpl

from .settings import Settings

__version__ = "0.1.0"


@hookimpl
def registry_settings() -> type[msgspec.Struct]:
    return Settings


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    from starlette.routing import Route

    from .route import LIMIT_S, OPERATION, PATTERN, endpoint

    return [
        HttpRoute(
            Route(PATTERN + "{application:path}", endpoint),
            operations=(OPERATION,),
            limit_s=LIMIT_S,
            waits=True,
            needs=("key", "{each}", "read"),  # every read has the token of the request
        )
    ]


@hookimpl
def registry_cli_commands() -> list[CliCommand]:
    from .commands import COMMANDS  # imported late, because agents do not need it

    return COMMANDS
