"""Adds the timeline: its state, its endpoints, its topic of the stream and the leader's task."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from registry.hooks import hookimpl

if TYPE_CHECKING:
    from registry.http.api import Routes
    from registry.http.endpoints.stream_topics import Feed
    from registry.server.extensions import ServerExtension, ServerParts
    from registry.state.schema import Schema


@hookimpl
def registry_state(schema: Schema) -> None:
    from registry.features.timeline import queries, recording, storage

    schema.add(storage, recording, queries)


@hookimpl
def registry_endpoints() -> list[Routes]:
    from registry.features.timeline.endpoints import routes

    return [routes]


@hookimpl
def registry_stream_feeds() -> list[tuple[str, Feed]]:
    from registry.features.timeline.endpoints import feed

    return [("timeline", feed)]


@hookimpl
def registry_server(server: ServerParts) -> list[ServerExtension]:
    from registry.features.timeline.leader import record_events
    from registry.server.extensions import ServerExtension

    task = partial(record_events, server.state, server.settings.facts.node_name)
    return [ServerExtension(leader_tasks=[task])]
