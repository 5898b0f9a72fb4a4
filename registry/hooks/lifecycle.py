"""Lifecycle: a plugin's settings, permissions, context, and calls between its instances."""

import logging
from asyncio import Task
from collections.abc import (
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
)
from pathlib import Path
from typing import Any, Literal, Protocol, get_origin

import msgspec

from registry.hooks.markers import (
    MANAGEMENT_ONLY,
    RequiredPermission,
    hookspec,
    validate_placeholder,
)
from registry.plugin_api import Api, HttpRelay, PluginStore, Rule

#: Marks a field of a plugin's settings as secret, whatever its name: `Annotated[str, Secret]`. Its
#: value is shown as "hidden", as for fields with names like "secret", "token" and "password".
Secret = msgspec.Meta(extra={"secret": True})


class CallHandler(msgspec.Struct, frozen=True, kw_only=True):
    """Answers calls that agents send to the leader, or with `where="server"` to any server.

    A plugin sends a call with `PluginContext.call`. `request` and `response` are types that msgspec
    can decode. Each message may have 256 KiB. The dicts of a request may have 1,024 keys that are
    not text, where the items of a tuple count too.

    `answer(context, request, node)` receives the `PluginContext` on the server, the request, and
    the name of the calling node. Within 10 seconds, it returns the response, or raises
    `registry.errors.Rejected` with a text for the caller. Any other error, even `PermissionDenied`,
    counts as a failure of the plugin. A response of the wrong type is a failure too.

    Anyone who reaches the RPC port can send a call, under any node name. With access control on,
    the call's token must have the permission `needs`, in which "{node}" is that name. So trust
    `node` only if `needs` has "{node}". For example, `("node", "{node}", "write")` admits each
    agent's token for its own node.

    A built-in feature's `request` is a subclass of `Call`, which declares all the rest. Its
    `answer` receives the server's `ReplicatedState` and the call, after the token was checked.
    """

    name: str
    request: Any
    answer: Callable[..., Awaitable[Any]]
    response: Any = Any
    where: Literal["leader", "server"] = "leader"
    needs: RequiredPermission = MANAGEMENT_ONLY

    def __post_init__(self) -> None:
        for field, kind in (("request", self.request), ("response", self.response)):
            if not (kind is None or isinstance(kind, type) or get_origin(kind)):
                raise TypeError(f"CallHandler.{field}: returned {type(kind).__name__}, not a type")
        validate_placeholder("CallHandler", self.needs, "{node}")


class PluginTasks(Protocol):
    """Runs a plugin's tasks on its event loop while the plugin is started."""

    def supervise(self, function: Callable[[], Awaitable[object]], *, name: str) -> Task[None]:
        """Run `await function()` until it returns, the task is cancelled or the plugin is stopped.

        If it raises, the failure is reported and the function is called again after a pause, which
        doubles from about a second up to a minute. `/v1/agent/plugins` lists the task.
        """
        ...

    def create_task(self, coroutine: Coroutine[Any, Any, Any], *, name: str = "") -> Task[Any]:
        """Run `coroutine` once, until it returns or the plugin is stopped. If it raises, the
        failure is reported, and the plugin's other tasks continue."""
        ...

    def report_attempt(self, problem: str | None) -> None:
        """Report why the calling task's last attempt failed, or None if it succeeded.

        Use it in a task that retries by itself. `registry status` warns, also for a client agent,
        until the task reports None or ends. It shows the first 60 characters to everybody who may
        read the node, so leave out secrets. URLs are hidden.
        """
        ...


class PluginMetrics(Protocol):
    """Records the metric `plugins.PLUGIN.NAME` among the agent's own. Any thread may call it.

    Names have lower-case letters, digits, `_` and dots. A metric has up to 8 labels, which cannot
    be called "name", "value", "amount", "self" or "quantile"; their values are cut to 128
    characters. Each set of labels is a series. Values beyond a plugin's first 256 series are
    dropped, and counted in `plugin.metrics_dropped`. All methods raise `ValueError` for an invalid
    name, an infinite value, and a name that was used for another kind of metric.
    """

    def describe(self, name: str, unit: str, meaning: str) -> None:
        """Give a metric its `# HELP` line for Prometheus. Call it before the first value.

        For example: `describe("sent", "messages", "Messages that the chat has accepted.")`.
        """
        ...

    def count(self, name: str, amount: float = 1, /, **labels: str) -> None:
        """Add an amount, which is not negative, to a counter."""
        ...

    def gauge(self, name: str, value: float, /, **labels: str) -> None:
        """Set a gauge. NaN means that its value is unknown."""
        ...

    def sample(self, name: str, value: float, /, **labels: str) -> None:
        """Add a value to a summary with quantiles, usually milliseconds."""
        ...


class PluginContext[SettingsT = Any](Protocol):
    """The agent's data and services for a started plugin.

    Use it only on the plugin's own event loop, which also runs `registry_start`. Write
    `PluginContext[Settings]` to tell a type checker the type of `settings`.
    """

    @property
    def plugin(self) -> str:
        """The plugin's name, as reports show it."""
        ...

    @property
    def settings(self) -> SettingsT:
        """The plugin's current settings, of the type that `registry_settings` returned."""
        ...

    @property
    def state(self) -> Any:
        """The object that `registry_start` has returned, or None. Keep the plugin's objects here
        and not in globals: a reload may start the plugin again, and tests run several agents."""
        ...

    @property
    def node_name(self) -> str: ...
    @property
    def node_id(self) -> str: ...
    @property
    def datacenter(self) -> str: ...
    @property
    def is_server(self) -> bool: ...
    @property
    def config(self) -> Mapping[str, Any]:
        """The agent's configuration at its start, with the keys of configuration files. Keys for
        durations end in `_ns` and are in nanoseconds. Tokens and the gossip key are empty."""
        ...

    @property
    def api(self) -> Api:
        """Keys, catalog, health, sessions and snapshots, with the permissions that the plugin
        declares in `registry_permissions`."""
        ...

    @property
    def store(self) -> PluginStore:
        """Replicated keys that only this plugin sees. It need not declare a permission for them."""
        ...

    @property
    def http(self) -> HttpRelay:
        """The agent's HTTP API, for requests on behalf of a client, with that client's token."""
        ...

    async def call(self, handler: CallHandler, request: Any, *, token: str | None = None) -> Any:
        """Call one of this plugin's `registry_calls` on a server, and return its response.

        Without `token`, the call has all permissions on a server, and those of `acl.tokens.plugins`
        on a client agent. So on behalf of a client, pass the client's token.

        The handler runs at most once. Raises, from `registry.errors`: `PermissionDenied`;
        `Rejected` if the handler does, or a message is invalid or too large; `NotFound` if the
        server lacks the handler; `PluginError` if the handler fails; and `Unavailable`.
        """
        ...

    @property
    def tasks(self) -> PluginTasks: ...
    @property
    def metrics(self) -> PluginMetrics: ...
    @property
    def logger(self) -> logging.Logger: ...
    @property
    def data_dir(self) -> Path:
        """A directory for this plugin, created at the first access. It lasts as long as the agent's
        data directory; with `-dev` it is deleted when the agent ends."""
        ...


@hookspec
def registry_settings() -> type[msgspec.Struct]:
    """Return the type of the plugin's settings. Its fields are the keys under
    `plugins.settings.NAME` in the configuration.

    Called once at start and at each reload, on every agent; must not block. The configured values
    are converted strictly. An invalid value is rejected with an error that names plugin and key.

    The settings are required if a field has no default, or if `__post_init__` rejects the defaults
    with `ValueError`. The plugin is then inactive until the configuration has settings for it.

    Read the settings from `context.settings`. The hooks for stores, checks and the like have the
    argument `get_settings`, which returns the same in any thread, also before `registry_start`. It
    raises `ConfigError` if a required setting is missing.

    If the hook raises, the plugin has no settings, and a configuration with settings for it is
    rejected.
    """
    raise NotImplementedError


@hookspec
def registry_permissions(settings: Any) -> Iterable[Rule]:
    """Return the permissions that the plugin needs for `context.api`, which denies all others.

    Called at start and at each reload, on every agent; must not block. `settings` is None for a
    plugin without any. `registry plugins info` shows the result. If this raises, the plugin has no
    permissions.
    """
    raise NotImplementedError


@hookspec
async def registry_start(context: PluginContext) -> Any:
    """Start the plugin's background work, with `context.tasks`. The agent already serves requests.
    The result becomes `context.state`.

    Called once, on every agent, on the plugin's own event loop, so blocking it affects only this
    plugin. Time limit: 10 seconds. If it raises, the plugin counts as not started: `registry_stop`
    is not called, nor is any function that receives the context.
    """
    raise NotImplementedError


@hookspec
async def registry_stop(context: PluginContext) -> None:
    """Save data that must last. The agent is stopping, or a reload has made the plugin inactive.

    The HTTP API still works. A stopping agent serves requests until it has left the cluster, so the
    plugin's validators and routes are still called after this, and should keep working.

    Called once, after `registry_start` succeeded or if the plugin has none, on the plugin's own
    event loop. Time limit: 5 seconds; then the plugin's tasks are cancelled.
    """
    raise NotImplementedError


@hookspec
async def registry_settings_changed(context: PluginContext) -> None:
    """Apply the new `context.settings`, which a reload has changed.

    Called on the plugin's own event loop. Time limit: 10 seconds. If it raises, the failure is
    reported, but the new settings stay in effect.
    """
    raise NotImplementedError


@hookspec
def registry_calls() -> Iterable[CallHandler]:
    """Return handlers of calls between agents.

    Called once at start, on servers; install the plugin on each. `answer` runs on the plugin's own
    event loop, after `registry_start`. If the hook raises, this plugin's calls fail.
    """
    raise NotImplementedError
