"""Interfaces: HTTP routes, panels, commands, and servers for other protocols."""

import re
from argparse import ArgumentParser, Namespace
from collections.abc import (
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
)
from typing import TYPE_CHECKING, Annotated, Any, Literal, Protocol

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS
from registry.hooks.lifecycle import (
    PluginContext,
)
from registry.hooks.markers import (
    MANAGEMENT_ONLY,
    RequiredPermission,
    hookspec,
    validate_placeholder,
)
from registry.plugin_api import Api, Permissions
from registry.values.wire.first_bytes import is_own_first_byte

if TYPE_CHECKING:
    from starlette.routing import Mount, Route
else:
    Mount = Route = Any  # the command line does not load Starlette


class RouteCaller(Protocol):
    """The client of one request to an `HttpRoute`."""

    @property
    def token(self) -> str:
        """The token that the client sent, else the agent's default token, else ""."""
        ...

    @property
    def datacenter(self) -> str:
        """The datacenter that the request is for. `request.auth` and `api.permissions()` hold only
        for the agent's own datacenter, so do not use them to reveal the data of another."""
        ...

    @property
    def is_cached(self) -> bool:
        """Whether the request's `api` makes cached reads. See `HttpRoute.cached`."""
        ...

    def declare(self, kind: Literal["key", "prefix", "service", "node"], name: str) -> None:
        """Tell the audit log what the response shows from the plugin's own copy of the data.

        If `block_endpoints` forbids that data, it raises a `RegistryError` that ends the request
        with 403. Calls of the request's `api` declare their data themselves.
        """
        ...


class RouteState[SettingsT = Any](Protocol):
    """The `request.state` of a route.

    For types, write `state: RouteState[Settings] = request.state`.
    """

    @property
    def api(self) -> Api:
        """The API with the permissions of the client's token, not those of the plugin."""
        ...

    @property
    def context(self) -> PluginContext[SettingsT]: ...
    @property
    def caller(self) -> RouteCaller: ...


class HttpRoute(msgspec.Struct, frozen=True):
    """A Starlette `Route`, or a `Mount` with any ASGI application, as a part of the API.

    With access control on, the client must have the permission `needs`. A route cannot take a path
    of the core. In each request, also in a mounted application, `request.state` is a `RouteState`,
    and `request.auth` has the `Permissions` of the client's token.

    A request waits up to 10 seconds for the plugin to start, and gets 503 if it does not. A mounted
    application's lifespan begins after `registry_start`. It ends before `registry_stop`, or when a
    reload removes the plugin's settings. Outside the lifespan, clients get 503.

    A request is cancelled when its client disconnects, and after `limit_s` seconds in which it has
    neither read nor sent anything. A body above `body_bytes_max` gets 413. `/v1/openapi.json`
    describes a `Route` with the docstring of its endpoint.

    `other_datacenters` says what happens if `?dc=` or `?datacenter=` names another datacenter. With
    "refuse", the client gets 400. With "serve", the route still runs on this agent, but `state.api`
    reads and writes there. Use "ignore" if these parameters mean something else in your protocol.

    Set `waits` for long polls and event streams. A plugin may have 4,096 of these requests open,
    but only 512 ordinary requests. So they must hold little memory while they wait.

    Set `cached` for a discovery route that must answer while the servers are unreachable. For GET
    and HEAD, `state.api` then makes cached reads (see `registry.plugin_api`), and the token is
    checked as for `?cached`. The response's `Age` header has the age of the oldest read, in
    seconds. `cached` has no effect with `?consistent`, or if `http_config.use_cache` is off.

    Some clients cannot send a token in the usual ways. With `basic_auth`, the password of HTTP
    basic authentication counts as the token. `token_header` names a further header to read it from.
    """

    route: Route | Mount
    needs: RequiredPermission = MANAGEMENT_ONLY
    limit_s: Annotated[float, msgspec.Meta(gt=0)] = 60.0
    body_bytes_max: Annotated[int, msgspec.Meta(ge=0)] = 1 << 20
    waits: bool = False
    basic_auth: bool = False
    cached: bool = False
    token_header: str = ""
    other_datacenters: Literal["refuse", "serve", "ignore"] = "refuse"

    def __post_init__(self) -> None:
        from starlette import routing  # imported here: the command line does not need it

        route: object = self.route
        if not isinstance(route, routing.Route | routing.Mount):
            raise TypeError(
                f"HttpRoute.route: returned {type(route).__name__}, not a Route or Mount"
            )
        argument = ["{argument}"] if route.param_convertors else []
        validate_placeholder("HttpRoute", self.needs, *argument, "{node}", "{each}")

    @property
    def name(self) -> str:
        """The methods and the path, such as "GET /v1/mine"."""
        methods = set(getattr(self.route, "methods", None) or ()) - {"HEAD"}
        return f"{','.join(sorted(methods))} {self.route.path or '/'}".lstrip()


@hookspec
def registry_http_routes() -> Iterable[HttpRoute]:
    """Return additional routes of the HTTP API, and applications to mount in it.

    Called once when the HTTP server is created. They run on the plugin's own event loop. If one
    raises, the client receives a 500 that names the plugin.
    """
    raise NotImplementedError


class PanelRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters for rendering a panel.

    `subject` is the node, service or key whose page shows the panel; "" on the overview. `query`
    has the first value of each other query parameter in the panel's URL. `permissions` belong to
    the client's token.

    A `render` that is not async runs in a worker thread, so it may use only the settings of
    `context`.
    """

    context: PluginContext
    subject: str = ""
    permissions: Permissions = ALL_PERMISSIONS
    query: Mapping[str, str] = {}


class UiPanel(msgspec.Struct, frozen=True, kw_only=True):
    """A plugin's part of the web UI, at `/ui/panels/PLUGIN/SLUG`.

    `page` is where the panel appears: on the "overview", or on the page of each "node", "service"
    or "key". With access control on, the client must have the permission `needs`.

    `render` receives a `PanelRequest` and returns up to 512 KiB of HTML. That is either a complete
    document, or the content of a body, which then gets the UI's colours. `render` may be async, or
    block, for 5 seconds at most. Escape foreign data with `html.escape`.

    The panel is shown in a frame of `height_px`, which scrolls. The frame allows no scripts, forms,
    links out of the frame or external resources, so embed images and styles in the HTML.
    """

    slug: str
    title: str
    render: Callable[[PanelRequest], Any]
    page: str = "overview"
    height_px: int = 320
    needs: RequiredPermission = MANAGEMENT_ONLY

    def __post_init__(self) -> None:
        slug: object = self.slug
        if not (isinstance(slug, str) and re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)*", slug)):
            raise ValueError(f"slug {self.slug!r} is not lower-case letters, digits and dashes")
        if self.page not in ("overview", "node", "service", "key"):
            raise ValueError(f"there is no page {self.page!r} for panels")
        if not isinstance(self.title, str) or not isinstance(self.height_px, int):
            raise ValueError(f"the title of {self.slug!r} must be text, its height a number")
        argument = [] if self.page == "overview" else ["{argument}"]
        validate_placeholder("UiPanel", self.needs, *argument, "{node}", "{each}")


@hookspec
def registry_ui_panels() -> Iterable[UiPanel]:
    """Return panels for the web UI.

    Called once when the HTTP server is created, on every agent; only agents with the web UI (`-ui`)
    show the panels. `render` runs each time a panel is shown: on the plugin's own event loop if it
    is async, otherwise in a worker thread. If it raises, times out or does not return text, the
    panel shows an error instead. After two timeouts in a row it is paused for 5 seconds. If
    the hook raises, this plugin's panels are not available.
    """
    raise NotImplementedError


class CliCommand(msgspec.Struct, frozen=True, kw_only=True):
    """A command `registry NAME`, where NAME may have several words ("history diff").

    `configure` adds arguments to a parser. `run` receives the parsed arguments and returns the exit
    status, or raises `registry.errors.CommandError` with a message. `help` is one line.

    The command also has the usual connection flags, such as `-http-addr` and `-token`. In `run`,
    a plain `registry.client.Client()` uses them. The first word of NAME must not be that of a
    built-in command, such as `kv`.
    """

    name: str
    help: str
    configure: Callable[[ArgumentParser], None]
    run: Callable[[Namespace], int]


@hookspec
def registry_cli_commands() -> Iterable[CliCommand]:
    """Return commands for the command line.

    Called for help and completion, and if no built-in command matches.
    """
    raise NotImplementedError


class FrontEndServer(Protocol):
    """Serves clients in some protocol."""

    async def start(self) -> None:
        """Open the ports. May raise `registry.errors.ConfigError`."""
        ...

    async def run(self) -> None:
        """Do the work of the front end until cancelled. May return if there is none."""
        ...

    async def drain(self) -> None:
        """Finish current requests while new clients are still served; must return soon."""
        ...

    async def stop(self) -> None:
        """Close ports and connections. Also called if `start` has failed."""
        ...

    def configure(self, agent: Any) -> None:
        """Apply the configuration after a reload. It receives the same object as `create`."""
        ...


class FrontEnd(msgspec.Struct, frozen=True, kw_only=True):
    """A server that starts and stops with the agent, like the one for DNS.

    A plugin's `create` receives its `PluginContext`. The server starts after `registry_start`, and
    its `configure` is called when the plugin's settings change. Before `registry_stop`, or when a
    reload removes the settings, `drain` and then `stop` get 5 seconds each.

    If `create`, `start` or `run` raises, the server is stopped. A new server is created after a
    pause, as with `PluginTasks.supervise`.

    The agent does not check the permissions of your clients. To act with a client's token, use
    `context.api.using(token=…)`.

    A built-in feature's `create` receives the `AgentFacade`, and its failure ends the agent.
    """

    name: str
    create: Callable[[Any], FrontEndServer]


@hookspec
def registry_front_ends() -> Iterable[FrontEnd]:
    """Return servers for further protocols.

    Called once at start, on every agent. The servers run on the plugin's own event loop. If the
    hook raises, this plugin's front ends are not available.
    """
    raise NotImplementedError


class ServerConnection(Protocol):
    """A connection to the server port, after its first byte. Use it on the plugin's event loop.

    Call `start_tls` if the protocol uses TLS, and then `establish`, both within
    `limits.rpc_handshake_timeout`. The server ends a connection on which nothing has arrived for 30
    seconds, unless a `call` is running.

    The caller has not proved that it knows the gossip key. It never counts as a server, whatever
    its certificate says.
    """

    @property
    def address(self) -> str:
        """The caller's IP address."""
        ...

    @property
    def request_bytes_max(self) -> int:
        """The largest request that the server takes from its own agents."""
        ...

    async def start_tls(self, *, is_applicant: bool = False, authorities: str = "") -> None:
        """Accept a TLS handshake that follows the first byte, with the settings of the server port.

        With `verify_incoming`, the caller needs a certificate signed by an authority of `ca_file`,
        of `auto_encrypt`, or in `authorities` (PEM text).

        Set `is_applicant` for a caller that comes to request a certificate. With
        `auto_encrypt.allow_tls`, it is admitted without a certificate, so allow it no other
        request.

        Raises `Rejected` and `RemoteProtocolError`.
        """
        ...

    async def establish(self) -> None:
        """End the handshake.

        Raises `Rejected` if `verify_incoming` is set and `start_tls` was not called, or if the
        caller's address already has `limits.rpc_max_conns_per_client` connections to plugins.
        """
        ...

    async def read(self) -> bytes:
        """Return the next bytes, or b"" once the caller has finished sending. You can still write.

        Raises `ConnectionError`, and `RemoteProtocolError` for TLS. Cancelling may lose bytes.
        """
        ...

    async def write(self, data: bytes) -> None:
        """Send all bytes. Raises `ConnectionError`, also if the caller reads nothing for 30 s."""
        ...

    def hold(self, *, unfinished_bytes: int, unsent_bytes: int) -> None:
        """Report the memory that the plugin now holds for this caller's requests and responses.

        If all callers together have too much, the connection that has the most is ended.
        """
        ...

    async def call[T](
        self, size: int, work: Callable[[], Awaitable[T]], *, blocks: bool = False
    ) -> T:
        """Await `work` for a request of `size` bytes, within the caller's fair share of calls.

        An overloaded server raises `Overloaded` instead of starting `work`. Set `blocks` for work
        that waits, like a long poll. `Overloaded` may then also interrupt the work.
        """
        ...

    def warn(self, text: str) -> None:
        """Log a warning about the caller, at most once an hour for each address and text."""
        ...

    async def ending(self) -> None:
        """Wait until the server is about to end the connection. Finish the open calls then.

        That happens when the server stops. It also happens within 15 seconds after the caller's
        certificate has become invalid, or the plugin's settings have changed.
        """
        ...


class ServerProtocol(msgspec.Struct, frozen=True, kw_only=True):
    """Serves the connections to the server port that begin with `first_byte`.

    `first_byte` cannot be 22, 114, or 128 and above, which the agents' own protocol uses. A plugin
    can have 4,096 connections. The agent does not check the permissions of callers.

    `serve(context, connection)` receives the `PluginContext` and a `ServerConnection`. When `serve`
    returns, the connection is closed. If the server ends the connection first, `serve` is
    cancelled.

    To refuse a caller, raise `Rejected` or `RemoteProtocolError` from `registry.errors`. The server
    logs the text like `ServerConnection.warn`. These two, `ConnectionError` and `TimeoutError` do
    not count as failures of the plugin.
    """

    first_byte: int
    serve: Callable[[PluginContext, ServerConnection], Coroutine[Any, Any, None]]

    def __post_init__(self) -> None:
        if (byte := self.first_byte) not in range(256) or is_own_first_byte(byte):
            raise ValueError(f"ServerProtocol.first_byte: {byte} is not free for plugins")


@hookspec
def registry_server_protocols() -> Iterable[ServerProtocol]:
    """Return further protocols for the server port.

    Called once at start, on servers. `serve` runs on the plugin's own event loop, for connections
    that arrive between `registry_start` and `registry_stop`. If the hook raises, callers of this
    plugin's protocols are refused.
    """
    raise NotImplementedError
