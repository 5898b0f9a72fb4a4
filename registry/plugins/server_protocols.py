"""Runs a plugin's protocol for the server port on that plugin's event loop."""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Protocol

import msgspec
from msgspec.structs import asdict

from registry.hooks import PluginContext, ServerConnection, ServerProtocol
from registry.plugins.record import PluginRecord


class _Connection(ServerConnection, Protocol):
    async def run(self, serve: Callable[[], Coroutine[Any, Any, None]]) -> str: ...


class IsolatedServerProtocol(ServerProtocol, frozen=True, kw_only=True):
    """A plugin's protocol for the server port. `for_connection` returns its isolated form."""

    record: PluginRecord
    hook: str

    def for_connection(self) -> ProtocolInUse:
        """Return the protocol with the plugin's current context and settings."""
        context = self.record.context
        return ProtocolInUse(self, context, context.settings if context else None)


class ProtocolInUse(msgspec.Struct, frozen=True):
    """A plugin's protocol for one connection, as a `ForeignProtocol` of the RPC server."""

    _protocol: IsolatedServerProtocol
    _context: PluginContext | None  # None unless the plugin is started
    _settings: object

    @property
    def owner(self) -> str:
        return self._protocol.record.name

    async def serve(self, connection: _Connection) -> str:
        if self._context is None:
            return f"the plugin {self.owner} has not started yet, or has stopped"
        protocol = self._protocol
        serve = partial(protocol.serve, self._context, connection)
        refusal: str = await protocol.record.invoker.call_for_client(
            protocol.hook, connection.run, serve, limit_s=None, waits=True
        )
        return refusal

    def outdated_error(self) -> str | None:
        is_same = self._context is None or self._context.settings == self._settings
        return None if is_same else "the settings of the plugin have changed"


def isolate_server_protocol(
    given: ServerProtocol, record: PluginRecord, hook: str
) -> IsolatedServerProtocol:
    return IsolatedServerProtocol(**asdict(given), record=record, hook=hook)
