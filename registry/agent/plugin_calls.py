"""Carries the calls of plugins over RPC: from any agent to the leader, or to any server.

A call names the permission that its handler needs. The server checks the token for this right, as
for every call, and then answers only if its own handler needs the same one. So a caller cannot
choose a lesser right, and learns nothing about the handlers that it may not call.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, Literal

import msgspec

from registry.acl.permissions import Permissions
from registry.agent.api.actor import plugin_token_denial
from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.calls.base import Call, LeaderCall
from registry.errors import NotFound, PermissionDenied
from registry.hooks import CallHandler, RequiredPermission
from registry.plugins import Plugins
from registry.plugins.calls import ANSWER_LIMIT_S
from registry.plugins.record import BUILTIN
from registry.state.base import ReadOptions
from registry.storage.store import Reader

if TYPE_CHECKING:  # client agents do not load the server
    from registry.server.host import CallTable, ReplicatedState

#: The plugin, handler and permission of the core's own call (`self_checks.dry_run_start`).
DRY_RUN_START: Final[tuple[str, str, RequiredPermission]] = (
    BUILTIN,
    "trial-start",
    ("operator", "", "read"),
)


class PluginMessage(msgspec.Struct, frozen=True, array_like=True):
    plugin: str
    handler: str
    needs: RequiredPermission
    node: str  # the calling agent's name; not verified
    request: bytes


def _authorize(
    call: PluginCall | PluginLeaderCall, permissions: Permissions, reader: Reader
) -> None:
    resource, name, access = call.message.needs
    permissions.validate(resource, call.message.node if name == "{node}" else name, access)


class PluginCall(Call[bytes], frozen=True, array_like=True):
    """Calls a plugin's handler on any server."""

    method = "plugin"
    authorize = _authorize
    repeatable = False
    takes_s = ANSWER_LIMIT_S

    message: PluginMessage


class PluginLeaderCall(LeaderCall[bytes], frozen=True, array_like=True, kw_only=True):
    """Calls a plugin's handler on the leader."""

    method = "plugin-leader"
    authorize = _authorize
    repeatable = False
    takes_s = ANSWER_LIMIT_S
    fields_min = 2

    message: PluginMessage


async def send_call(
    agent: AgentFacade, plugin: str, handler: CallHandler, request: bytes, token: str | None
) -> bytes:
    """Call a plugin's handler on a server. With `token` None, use the agent's token for plugins."""
    own = agent.acl.server_token or agent.acl.tokens.plugins
    caller = Caller.of(agent, own if token is None else token)
    message = PluginMessage(plugin, handler.name, handler.needs, agent.node_name, request)
    kind = PluginLeaderCall if handler.where == "leader" else PluginCall
    try:
        return await caller.ask(kind(message=message))
    except PermissionDenied as error:
        if token is None and error.decision:
            raise plugin_token_denial(error.decision) from error
        raise


def plugin_call_table(
    plugins: Plugins, dry_run: Callable[[bytes], Awaitable[bytes]] | None = None
) -> CallTable:
    """Return a server's RPC handlers for plugin calls. They always use the current plugins."""

    async def on_any_server(state: ReplicatedState, call: PluginCall) -> bytes:
        message = call.message
        if dry_run and (message.plugin, message.handler, message.needs) == DRY_RUN_START:
            return await dry_run(message.request)
        return await _answer(plugins, "server", state, call)

    return {
        PluginCall: on_any_server,
        PluginLeaderCall: partial(_answer, plugins, "leader"),
    }


async def _answer(
    plugins: Plugins,
    where: Literal["leader", "server"],
    state: ReplicatedState,
    call: PluginCall | PluginLeaderCall,
) -> bytes:
    message = call.message
    handler = plugins.isolated_call_handler(message.plugin, message.handler)
    if handler is None or (tuple(handler.needs), handler.where) != (message.needs, where):
        raise NotFound(
            "the server does not know this plugin call; install and configure the same version of "
            "the plugin on every server"
        )
    if where == "leader":
        await state.read_barrier(ReadOptions())  # a forwarded call may arrive at a deposed leader
    return await handler.handle(message.request, message.node)
