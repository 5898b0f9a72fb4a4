"""The front ends of an agent. They are in a higher layer, so the agent cannot import them."""

from __future__ import annotations

from functools import partial

from registry.agent.build import FrontEnds
from registry.agent.process.listening import OpenSockets
from registry.http.schemas.catalog_objects import show_record
from registry.http.server import HttpServer
from registry.http.watch_data import render_watch


def front_ends(sockets: OpenSockets | None = None) -> FrontEnds:
    """Return what the agent needs of this layer. `sockets` are already listening."""
    return FrontEnds(partial(HttpServer, sockets=sockets), render_watch, show_record)
