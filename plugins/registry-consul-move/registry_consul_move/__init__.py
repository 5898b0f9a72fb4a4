"""The parts of moving from Consul, and back, that an agent needs only during the move.

    bridge/       serves Consul's client agents on the server port
    from_consul/  the command `from-consul check`
    to_consul/    the commands `to-consul …`
    command_line  their flags      terminal   their output

The README says which parts of the move are in the agent, and why.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any

import registry
from registry.hooks import CliCommand, PluginContext, ServerProtocol, hookimpl
from registry.plugin_api import Rule

from .settings import Settings
from .version import __version__

# This package is a part of the product: unlike other plugins, it imports private modules.
if registry.__version__ != __version__:
    raise ImportError(
        f"registry-consul-move {__version__} does not work with registry {registry.__version__}: "
        "install the same version of both"
    )


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_cli_commands() -> list[CliCommand]:
    # Imported here, because an agent does not need the commands.
    from .from_consul import commands as over
    from .to_consul import commands as back
    from .to_consul.client_back import client

    return [over.check, back.check, back.run, back.abort, client]


@hookimpl
def registry_permissions() -> list[Rule]:
    return [Rule("node", "write")]  # to issue certificates; the caller's token must allow it too


@hookimpl
def registry_server_protocols() -> list[ServerProtocol]:
    from .bridge.port import Kind, serve  # imported here: only a server with a bridge needs it

    return [ServerProtocol(first_byte=kind.value, serve=partial(serve, kind)) for kind in Kind]


@hookimpl
async def registry_start(context: PluginContext[Settings]) -> None:
    context.metrics.describe("calls", "calls", "Calls from Consul's agents.")
    context.metrics.describe("call_errors", "calls", "Calls from Consul's agents that failed.")
    context.metrics.describe(
        "accepted", "connections", "Connections accepted from Consul's agents."
    )
    context.metrics.describe("connections", "connections", "Open connections from Consul's agents.")
    if context.is_server and context.settings.bridge and (gap := _missing(context.config)):
        context.logger.warning(
            "any host that reaches the server port can read and change the cluster, because the"
            " gossip key does not protect Consul's protocol; %s",
            gap,
        )


@hookimpl
async def registry_settings_changed(context: PluginContext[Settings]) -> None:
    await registry_start(context)


def _missing(config: Mapping[str, Any]) -> str | None:
    """Return advice on how to protect the bridge, or None if it is protected."""
    acl = config["acl"]
    if acl["enabled"] and acl["default_policy"] == "deny" and acl["mode"] == "enforce":
        return None
    if not config["tls"]["internal_rpc"]["verify_incoming"]:
        return "set verify_incoming, or enforce ACLs with default_policy deny"
    if config["auto_encrypt"]["allow_tls"]:
        return "auto_encrypt gives it a certificate, so enforce ACLs with default_policy deny"
    return None
