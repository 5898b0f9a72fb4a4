"""Hands the HTTP layer to the agent, which is in a lower layer and cannot import it."""

from functools import partial

from registry.agent.build import FrontEnds
from registry.agent.process.listen_sockets import OpenSockets
from registry.http.schemas.catalog_objects import show_record
from registry.http.server import HttpServer
from registry.http.watch_data import render_watch


def front_ends(sockets: OpenSockets | None = None) -> FrontEnds:
    """Return the HTTP server's factory and the JSON renderers. `sockets` are already listening."""
    return FrontEnds(partial(HttpServer, sockets=sockets), render_watch, show_record)
