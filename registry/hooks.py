"""All plugin hooks: the reference for plugin authors.

A plugin is a module or object with functions that are marked with `@hookimpl` and named like one of
the specifications below. The agent finds it by entry point (group `registry`) or in a
`-plugin-dir`. An implementation may omit arguments that it does not need. `registry.builtins`
registers the built-in features through the same hooks.

The docstring of each hook says when it is called, where it runs, whether it may block, what it may
return, and the effect of an exception. In all cases the log, the metrics and `/v1/agent/plugins`
name a plugin that raises, and the agent continues. Replicated state never depends on a plugin.

Plugin code runs outside the agent's main thread, so that a slow plugin cannot stall the agent.
Async functions run on an event loop that belongs to the plugin. Other functions run in the plugin's
worker threads, and may block. Each call has a time limit. Only the storage engine and the log
engine in use run in the main thread.

A plugin with required settings is inactive until the configuration has them. If a reload adds the
settings, the hooks that are called "once at start" are called then.

If two plugins register the same name (a check type `http`, an API route), the first one keeps it.
Built-in features come first, then installed plugins by name, then plugin directories.
"""

from __future__ import annotations

import logging
import re
from argparse import ArgumentParser, Namespace
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
    Sequence,
)
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, Protocol, TypeVar, get_origin

import msgspec
import pluggy

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.plugin_api import Api, HttpRelay, PluginStore, Rule
from registry.values.findings import Finding as Finding
from registry.values.wire.first_bytes import is_own_first_byte

if TYPE_CHECKING:
    from asyncio import Task

    from starlette.routing import Mount, Route
else:
    Mount = Route = Any  # the command line does not load Starlette

PROJECT = "registry"

_T = TypeVar("_T")

#: The permission that a route or panel needs while access control is on: resource, name and access,
#: such as `("operator", "", "read")`. The name may be a placeholder. "{node}" is the agent's node.
#: "{argument}" is the first parameter in a route's path, the path below a mount, or the subject of
#: a panel. With "{each}", the agent only rejects unknown tokens, and your code must check the
#: request's permissions for each object.
RequiredPermission = tuple[
    Literal[
        "key", "service", "node", "session", "event", "query", "agent", "operator", "keyring", "acl"
    ],
    str,
    Literal["read", "list", "write"],
]

#: The default permission, so that a plugin that ignores access control exposes nothing.
MANAGEMENT_ONLY: RequiredPermission = ("acl", "", "write")

hookspec = pluggy.HookspecMarker(PROJECT)
hookimpl = pluggy.HookimplMarker(PROJECT)


#: Marks a field of a plugin's settings as secret, whatever its name: `Annotated[str, Secret]`. Its
#: value is shown as "hidden", as for fields with names like "secret", "token" and "password".
Secret = msgspec.Meta(extra={"secret": True})


class CheckResult(msgspec.Struct, frozen=True):
    """The result of one run of a check: "passing", "warning" or "critical", and its output."""

    status: Annotated[str, msgspec.Meta(pattern="^(passing|warning|critical)$")]
    output: str = ""


class CheckRunner(Protocol):
    """Runs one check. A new runner is created when the check's definition changes.

    `registry.agent.checks.base` describes optional methods: `bind` receives objects of the agent,
    and `follow` reports results by itself instead of at an interval.
    """

    async def run(self) -> CheckResult:
        """Run the check once. Called every interval, and cancelled at its timeout. An exception or
        a timeout makes the check critical, with the reason as output. Neither counts as a failure
        of the plugin, so the traceback is logged only at the level DEBUG."""
        ...


class CheckField(msgspec.Struct, frozen=True):
    """A field of check definitions that belongs to a type of check.

    `name` is the field's name in files, in lower case with underscores, such as "max_age". HTTP
    clients write it without underscores: "MaxAge". They may also keep the underscores, unless
    `CheckDefinition` itself has the field. Case never matters.

    A duration arrives as nanoseconds. A field that a definition omits is absent from
    `plugin_settings`, so read it with `get`.
    """

    name: str
    kind: Literal[
        "string", "bool", "int", "duration", "strings", "map", "header", "any", "ints"
    ] = "string"
    file_names: tuple[str, ...] = ()  # aliases in configuration files, in lower case
    http_names: tuple[str, ...] = ()  # aliases in HTTP requests, in lower case
    api_name: str = ""  # the spelling in the OpenAPI document; by default derived from `name`


class CheckType(msgspec.Struct, frozen=True, kw_only=True):
    """A type of check.

    `key` is the field of a check definition that selects this type ("http", "tcp", "dns-lookup").
    `create` receives the definition, a `registry.config.definitions.CheckDefinition`. It raises
    `ValueError` with one clear sentence if the settings are invalid. `type_name` is the value of
    `Type` in the API.

    In `fields`, declare each field that the type reads, including the `key`. If `CheckDefinition`
    has an attribute for a field, the value arrives there. All other values arrive in the
    definition's `plugin_settings`, by name.

    Without `fields`, the key accepts any value. For the key "disk", `"disk": {"path": "/"}` gives
    the `plugin_settings` `{"path": "/"}`, and `"disk": "/"` gives `{"disk": "/"}`.

    Only built-in types use `selected_by` and `schedule`. `selected_by` lists the attributes of
    `CheckDefinition` that select the type, if they are not named like the key. `schedule` says
    whether a definition needs an interval, a TTL, or neither.
    """

    key: str
    type_name: str
    create: Callable[[Any], CheckRunner]
    fields: tuple[CheckField, ...] = ()
    selected_by: tuple[str, ...] = ()
    schedule: Literal["interval", "ttl", "none"] = "interval"


class StorageEngine(msgspec.Struct, frozen=True, kw_only=True):
    """An engine that `storage_engine` in the configuration can select.

    `open` receives the directory, which it creates if needed, and returns a
    `registry.storage.Store`. It raises `registry.errors.StorageError` with a message that
    names the remedy. A durable engine calls `registry.storage.check_format` before it returns the
    store. `durable` is False for engines that lose their data when closed.
    `registry.testing.storage` tests all of this.

    The agent adds the empty file `storage-engine-NAME` to the directory of a durable engine, and
    from then on opens the directory only with that engine. The engine must leave this file alone.
    """

    name: str
    open: Callable[[Path], Any]
    durable: bool = True


class AppendRefused(Exception):
    """Raised by `ExternalLog.append` for an old epoch or a wrong position. Nothing was written."""


class LogTrimmed(Exception):
    """Raised by `ExternalLog.read` if `trim` has deleted the first entry that was asked for."""


class Item(msgspec.Struct, frozen=True):
    """A named value that an `ExternalLog` stores apart from its entries.

    `version` is positive and grows with each `put` of the key, even if the key was deleted in
    between.
    """

    value: bytes
    version: int


class EngineDescription(msgspec.Struct, frozen=True, kw_only=True):
    """Which host an engine currently stores a log on, and any risks of its set-up."""

    #: The host to show in messages, without credentials, such as "db1.example:5432".
    host: str = ""
    #: Grows when a standby is promoted, so a former primary has a lower one; 0 if unknown.
    generation: int = 0
    #: Ways in which this set-up can lose writes or fill up. Each is one sentence with the remedy.
    warnings: tuple[str, ...] = ()


class ExternalLog(Protocol):
    """One named log in an engine. Entries are bytes, at the positions 1, 2, 3, …

    Beside its entries, a log has *items*: named values, such as the pieces of a snapshot. Their
    keys consist of lower-case letters, digits and "-./".

    All calls but `wait` must be linearizable among all servers, and durable when they return. They
    run on the agent's event loop, several at a time, and must not block it.

    The agent cancels a call that takes more than a few seconds. It then assumes that the call may
    or may not have taken effect, as it does after any exception that is not named here. The next
    call must reconnect if necessary.
    """

    async def claim(self, holder: str, ttl_s: float) -> int:
        """Take or renew the exclusive right to append.

        Returns the claim's *epoch*, or 0 while another holder has the claim. The first holder gets
        epoch 1, and each new holder the next number. A renewal in time keeps the epoch.

        A claim lasts at least `ttl_s` from the start of the call. If it is not renewed, a rival
        that keeps calling must get it within about `ttl_s` of the rival's first call.

        A `ttl_s` of 0 gives up this holder's claim, if it has one, and returns 0.
        """
        ...

    async def append(self, epoch: int, first: int, entries: Sequence[bytes]) -> None:
        """Append all entries or none: 1 to 256 of them, 1.1 MiB at most.

        Raises `AppendRefused` unless `epoch` is the latest one and `first` the next position. So a
        repeated call is refused too.
        """
        ...

    async def read(self, first: int) -> Sequence[bytes]:
        """Return the entries from position `first` on, up to a few MiB.

        The result may be empty only if `first` is beyond the end of the log. Raises `LogTrimmed` if
        the entry at `first` has been deleted.
        """
        ...

    async def wait(self, after: int) -> None:
        """Wait until the log has an entry after this position, which it may have already.

        An occasional early return is allowed. The call has no time limit, and is often cancelled.
        """
        ...

    async def trim(self, to: int) -> None:
        """Delete the entries up to position `to`, which is never the log's last position.

        Entries that were appended in one call with a later entry may stay. If the call is
        cancelled, the entries deleted so far stay deleted.
        """
        ...

    async def get(self, key: str) -> Item | None:
        """Return an item, or None if it is missing."""
        ...

    async def put(
        self, key: str, value: bytes, *, version: int | None = None, epoch: int | None = None
    ) -> int:
        """Write an item of 1 MiB at most, and return its new version; 0 if a condition fails.

        There are two optional conditions. `version` must equal the item's current version, or be 0
        for a missing item. `epoch` must be the latest epoch that `claim` has given out.
        """
        ...

    async def delete(self, key: str) -> None:
        """Delete an item, if it exists."""
        ...

    async def versions(self, prefix: str) -> Mapping[str, int]:
        """Return the version of each item whose key has this prefix. There are some thousands at
        most."""
        ...

    async def describe(self) -> EngineDescription:
        """Say which host keeps the log now, and what is unsafe about its set-up."""
        ...

    async def close(self) -> None:
        """Release connections and tasks. This does not give up the claim."""
        ...


class LogEngine(msgspec.Struct, frozen=True, kw_only=True):
    """An engine that keeps the replicated log in place of Raft.

    `log_engine` in the configuration and `registry operator migrate` select the engine by `name`.

    `open` receives the plugin's settings and the name of a log, which has lower-case letters,
    digits and dashes. A log that does not exist yet is empty. `open` runs in a worker thread, so it
    may import libraries and read certificates, but it must not connect. For wrong settings it
    raises `ValueError` or `OSError`.

    After a reload, `open` is called again, and the new object must be able to renew the old
    object's claim. `registry.testing.log_engine` tests the contract.
    """

    name: Annotated[str, msgspec.Meta(pattern="^(?!raft$)[a-z][a-z0-9_-]*$")]  # not "raft"
    open: Callable[[Any, str], ExternalLog]


class DefinitionSource(msgspec.Struct, frozen=True, kw_only=True):
    """A format of configuration and definition files: a file-name suffix and its parser.

    `suffix` starts with a dot (".toml"). `load` receives the file's path and text and returns one
    mapping, with the same keys as the JSON format. For an invalid file, it raises
    `registry.errors.ConfigError("line 3: no port", file=str(path))`. Any exception makes the
    configuration invalid, so the agent refuses the start or the reload.

    An agent skips files whose suffix it does not know. So list the plugin in `plugins.require`.
    """

    suffix: Annotated[str, msgspec.Meta(pattern=r"^\.")]
    load: Callable[[Path, str], Mapping[str, Any]]


class ServiceTransform(msgspec.Struct, frozen=True, kw_only=True):
    """Changes service definitions before this agent registers them.

    `transform(definition, source)` returns the definition to register instead. `definition` looks
    like the body of `/v1/agent/service/register`, without the fields that have their default.
    `source` is "file" or "http".

    The function may block for 2 seconds at most. If it fails or returns an invalid definition, the
    original is registered. Several transforms are applied in the order of loading.
    """

    name: str
    transform: Callable[[dict[str, Any], str], Mapping[str, Any]]


_CheckSeconds = Annotated[float, msgspec.Meta(ge=0, le=365 * 86400)]


class SourcedCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A check that the agent runs for a `SourcedService`. Set `http`, `tcp`, `grpc` or `ttl_s`.

    The fields mean the same as in a check definition. A source often passes on untrusted input,
    such as the labels of containers. So the check cannot have a script or a token, and never
    presents the agent's certificate, even with `enable_agent_tls_for_checks`.
    """

    http: str = ""
    method: str = ""
    expect_status: tuple[int, ...] = ()  # listing a 3xx code turns off following redirects
    tcp: str = ""
    grpc: str = ""
    grpc_use_tls: bool = False
    tls_skip_verify: bool = False
    ttl_s: _CheckSeconds = 0
    interval_s: _CheckSeconds = 10  # not used with `ttl_s`
    timeout_s: _CheckSeconds = 0  # 0: the default
    status: Literal["passing", "warning", "critical"] = "critical"  # until the first result


class SourcedService(msgspec.Struct, frozen=True, kw_only=True):
    """A service instance in the list of a `ServiceSource`, with the limits of any other service.

    An empty `address` means the node's address. `status` and `output` appear as the instance's
    check `_source:ID`. With `check`, the agent also runs a second check, `service:ID`. That check
    keeps its state as long as the source lists it unchanged.
    """

    name: str
    id: str = ""  # defaults to `name`
    address: str = ""
    port: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = {}
    status: Literal["passing", "warning", "critical"] = "passing"
    output: str = ""
    check: SourcedCheck | None = None

    @property
    def service_id(self) -> str:
        return self.id or self.name


class ServiceSource(msgspec.Struct, frozen=True, kw_only=True):
    """Lists services that this agent registers on its own node, and owns them.

    `watch(context, services)` is an async generator. It receives the `PluginContext` and the
    services that the source already owns, which survive a restart of the agent. Whenever the
    services may have changed, it yields the complete list, of 4,096 at most. The `yield` returns
    when the agent has applied the list.

    If `watch` returns or raises, the last list stays registered. After an exception, `watch` is
    restarted as by `PluginTasks.supervise`.

    A service is removed when a list lacks it, and when the plugin is removed, disabled or loses its
    settings. The agent reports and skips a service that is invalid, repeats an id of the same list,
    or has the id of another owner's service. Its last valid version stays registered. A file or an
    HTTP client that registers the same id takes it from the source.

    With access control on, the agent registers the services with its token
    `config_file_service_registration`, else `default`, else `agent`. Only that token limits
    what a source can register: `registry_permissions` does not.
    """

    name: str
    watch: Callable[[Any, Sequence[SourcedService]], AsyncIterator[Sequence[SourcedService]]]


class WatchHandler(msgspec.Struct, frozen=True, kw_only=True):
    """An action that a watch can trigger.

    `key` is the field of the watch definition that selects it ("args", "http_handler_config").
    `create` receives the `WatchDefinition` and returns a plain or async function of (index, data as
    JSON bytes). Each watch makes one call at a time; changes during a call are merged into the
    next call.
    """

    key: str
    create: Callable[[Any], Callable[[int, bytes], Awaitable[None]]]


class Origin(msgspec.Struct, frozen=True, omit_defaults=True):
    """Who has made a write.

    `client` is the address of the HTTP client, and `reason` its `?reason=`. `accessor` identifies
    its token if access control is on. If a plugin has made the write, `identity` is "plugin:NAME".
    """

    client: str = ""
    reason: str = ""
    identity: str = ""
    accessor: str = ""


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """One change of the replicated state.

    `index` is the log index of the write. Several changes may share one, but `(index, sequence)`
    strictly increases. `time_ms` is the leader's clock when it received the write.

    | `kind` | `key` | `value` after the change |
    |---|---|---|
    | "kv" | the key | as in `/v1/kv/`, without `Key` and with `Value` as bytes |
    | "node" | its name | as in `/v1/catalog/nodes` |
    | "service" | `node/service id` | as in `/v1/catalog/node/NAME`, plus its `Node` |
    | "check" | `node/check id` | as in `/v1/health/node/NAME` |
    | "member" | its node's name | `{"Status": "alive" or "failed"}` |
    | "reset" | "" | None |
    | "complete" | "" | None |

    A `value` of None means that the object was deleted, or that the member left.

    A sink receives "reset" when it may have missed changes: when it is new, and after the whole
    state was replaced. The complete state follows, as changes that share one index. Objects that
    are not among these changes no longer exist. To learn where the complete state ends, list
    "complete" in the sink's `kinds`.
    """

    index: int
    sequence: int
    time_ms: int
    kind: str
    key: str
    value: Any = None
    origin: Origin | None = None


class CursorLost(Exception):
    """Raised by a sink's `deliver` if the sink has lost earlier changes. It then receives "reset"
    and the complete state."""


ChangeKind = Literal["kv", "node", "service", "check", "member", "reset", "complete"]


class ChangeSink(msgspec.Struct, frozen=True, kw_only=True):
    """Receives every change, in order and at least once.

    `deliver(context, changes)` receives the `PluginContext` and up to `batch_max` changes of the
    requested `kinds`. "reset" is always delivered. Returning acknowledges the changes, and must
    happen within 60 seconds.

    If `deliver` raises, the same changes are delivered again, after a pause that grows up to a
    minute. Raise `CursorLost` to get the complete state instead.

    With `where="leader"` only the leader delivers, and the next leader continues at the same
    position. With "server" every server delivers on its own.

    `name` identifies the sink's saved position and must be unique in the cluster.
    """

    name: str
    deliver: Callable[..., Awaitable[None]]
    kinds: frozenset[ChangeKind] = frozenset({"kv", "node", "service", "check", "member"})
    where: Literal["leader", "server"] = "leader"
    batch_max: Annotated[int, msgspec.Meta(ge=1)] = 500


class WriteRefused(Exception):
    """Raised by a validator to refuse a write. The client gets `status` (400 or 403) and `text`."""

    def __init__(self, text: str, status: int = 400) -> None:
        self.text, self.status = str(text), 403 if status == 403 else 400
        super().__init__(text)


class KvWrite(msgspec.Struct, frozen=True, kw_only=True):
    """A requested write of one key.

    `verb` is "set", "cas", "lock", "unlock", "delete", "delete-cas" or "delete-tree" (`key` is then
    the prefix). `value` is None for deletions.
    """

    verb: str
    key: str
    value: bytes | None = None
    flags: int = 0
    origin: Origin | None = None


class KvValidator(msgspec.Struct, frozen=True, kw_only=True):
    """Validates writes of keys under `prefix` before they are proposed.

    `validate` is called once for each request that writes under `prefix`. It receives all KV writes
    of the request in order. For a transaction, that *includes the writes outside the prefix*. It
    returns to accept the writes, and raises `WriteRefused` to refuse them all. It may be async, or
    block, for 2 seconds at most.

    `on_failure` says whether writes are allowed or refused while the validator itself fails, or is
    disabled after too many failures.
    """

    name: str
    validate: Callable[[Sequence[KvWrite]], Any]
    prefix: str = ""
    on_failure: Literal["allow", "refuse"] = "allow"


class KeyService(msgspec.Struct, frozen=True, kw_only=True):
    """Protects the data keys that encrypt secrets. `secrets.key_service` selects it by name.

    `wrap` receives a data key of 32 bytes and returns it encrypted, as bytes. `unwrap` reverses
    this, on any server and at any later time. The second argument of both is `secrets.key_file`, or
    "". They may be async, or block, for 5 seconds at most. If one fails, the write or read of the
    secret is refused. A server keeps data keys in memory until its next reload.
    """

    name: str
    wrap: Callable[[bytes, str], Any]
    unwrap: Callable[[bytes, str], Any]


class HttpRoute(msgspec.Struct, frozen=True):
    """A Starlette `Route`, or a `Mount` with any ASGI application, as a part of the API.

    With access control on, the client must have the permission `needs`. A route cannot take a path
    of the core. The agent adds these attributes to each request, also in a mounted application:

    | attribute | value |
    |---|---|
    | `auth` | the `Permissions` of the client's token |
    | `state.api` | a `registry.plugin_api.Api` with these permissions, not the plugin's |
    | `state.context` | the plugin's `PluginContext`, with its `settings` and its `state` |
    | `state.api_request` | the `ApiRequest`, as the core's handlers see it, with its `token` |

    A request waits up to 10 seconds for the plugin to start, and gets 503 if it does not. A mounted
    application's lifespan begins after `registry_start`. It ends before `registry_stop`, or when a
    reload removes the plugin's settings. Outside the lifespan, clients get 503.

    A request is cancelled when its client disconnects, and after `limit_s` seconds in which it has
    neither read nor sent anything. A body above `body_bytes_max` gets 413. `operations` describe a
    `Route` for `/v1/openapi.json` (`registry.http.operations`), one for each form of the path.
    Without them, the document has only the endpoint's docstring.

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
    operations: tuple[Any, ...] = ()
    limit_s: Annotated[float, msgspec.Meta(gt=0)] = 60.0
    body_bytes_max: Annotated[int, msgspec.Meta(ge=0)] = 1 << 20
    waits: bool = False
    basic_auth: bool = False
    cached: bool = False
    token_header: str = ""

    def __post_init__(self) -> None:
        from starlette import routing  # imported here: the command line does not need it

        route: object = self.route
        if not isinstance(route, routing.Route | routing.Mount):
            raise TypeError(
                f"HttpRoute.route: returned {type(route).__name__}, not a Route or Mount"
            )

    @property
    def name(self) -> str:
        """The methods and the path, such as "GET /v1/mine"."""
        methods = set(getattr(self.route, "methods", None) or ()) - {"HEAD"}
        return f"{','.join(sorted(methods))} {self.route.path or '/'}".lstrip()


class LoginRefused(Exception):
    """Raised by a login type for a bearer token that is not valid. The client, which is anonymous,
    receives the text."""


class LoginClaims(msgspec.Struct, frozen=True, kw_only=True):
    """The verified facts about a login. Binding rules use them as `value.NAME` and `list.NAME`.

    `subject` names who has logged in. Tokens with the same subject count as one person, so that
    logging in twice does not let an author approve their own release. Without a subject, logins
    with equal `values` count as one person.
    """

    values: dict[str, str] = {}
    lists: dict[str, list[str]] = {}
    subject: str = ""


class LoginType(msgspec.Struct, frozen=True, kw_only=True):
    """A `Type` for `/v1/acl/auth-method`: verifies the bearer tokens of `/v1/acl/login`.

    `value_names(config)` receives the `Config` of an auth method, and returns a list of the names
    that `LoginClaims.values` can have. If the `Config` is invalid, it raises `ValueError` with one
    sentence. The values in a `Config` are shown only to tokens with acl write.

    `verify(config, bearer_token)` returns `LoginClaims` or raises `LoginRefused`. Both functions
    may be async, or block, for 10 seconds at most. While the plugin fails, logins are refused.

    If the values always have the same names, you can describe them with `claims_type`. It is a
    `TypedDict` with a single key, such as "account", whose type is a `TypedDict` of the values.
    Binding rules then write `account.NAME` instead of `value.NAME`, and a selector with an unknown
    name is refused.

    `probe(config)` raises `LoginRefused` if no login could work now. The self-checks call it on the
    leader with a time limit of 1.5 seconds, and remember a success for a minute.
    """

    name: str
    value_names: Callable[[Mapping[str, Any]], Any]
    verify: Callable[[Mapping[str, Any], str], Any]
    claims_type: type | None = None
    probe: Callable[[Mapping[str, Any]], Any] | None = None


class DiscoveryFailed(Exception):
    """Raised by a discovery provider that cannot work. The text names the remedy."""


class DiscoveryProvider(msgspec.Struct, frozen=True, kw_only=True):
    """Finds the agents to join for `provider=NAME key=value …` in `retry_join`.

    Both functions receive the `key=value` pairs, without `provider` and without empty values. Both
    may raise `DiscoveryFailed`.

    `discover` returns addresses, with or without a port. It is called for each attempt to join, and
    may block for 60 seconds.

    `validate` is called when the configuration is read, and must not use the network. It returns
    warnings, or raises to reject the configuration.

    The values of arguments are hidden in all output, except for `path` and the arguments with which
    `registry-cloud-join` selects machines, such as `region`, `namespace` and `tag_value`.
    """

    name: str
    discover: Callable[[Mapping[str, str]], Any]
    validate: Callable[[Mapping[str, str]], Iterable[str]] = lambda arguments: ()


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


class CliCommand(msgspec.Struct, frozen=True, kw_only=True):
    """A command `registry NAME`, where NAME may have several words ("history diff").

    `configure` adds arguments to a parser. `run` receives the parsed arguments and returns the exit
    status. `help` is one line.
    """

    name: str
    help: str
    configure: Callable[[ArgumentParser], None]
    run: Callable[[Namespace], int]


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

    async def call(
        self, size: int, work: Callable[[], Awaitable[_T]], *, blocks: bool = False
    ) -> _T:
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
    serve: Callable[[Any, ServerConnection], Coroutine[Any, Any, None]]

    def __post_init__(self) -> None:
        if (byte := self.first_byte) not in range(256) or is_own_first_byte(byte):
            raise ValueError(f"ServerProtocol.first_byte: {byte} is not free for plugins")


class RolloutInstance(msgspec.Struct, frozen=True, kw_only=True):
    """A service instance whose configuration a release changes."""

    node: str
    id: str
    service: str
    address: str  # the instance's address, or else its node's
    port: int = 0
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = {}
    profiles: tuple[str, ...] = ()


class RolloutStep(msgspec.Struct, frozen=True, kw_only=True):
    """One application in one step of a rollout. Times are in milliseconds since 1970."""

    release: int
    application: str
    step: int  # the number of this step, starting at 1
    steps: int
    instances: tuple[RolloutInstance, ...]  # all that have the release so far; never empty
    # The healthy instances that get the release later. Empty in the last step.
    others: tuple[RolloutInstance, ...]
    began_ms: int  # before this time, no instance had the release
    since_ms: int  # when `instances` began to run the release, except any that joined later
    is_baked: bool  # whether the step's observation time is over, so that "pass" counts


class StepVerdict(msgspec.Struct, frozen=True):
    """A judge's answer. "wait" means that the judge cannot tell yet.

    Keep secrets out of `reason`: any token that may read an application of the release sees its
    first 160 characters.
    """

    result: Literal["pass", "fail", "wait"]
    reason: str = ""


class RolloutJudge(msgspec.Struct, frozen=True, kw_only=True):
    """Judges the steps of rollouts, in addition to the health checks.

    Each step gives the release to more instances, and then watches them for a time: the *bake*. The
    async `judge(context, step)` is called when the bake begins, every `interval_s`, and after the
    bake. It receives a `RolloutStep` and returns a `StepVerdict`, or None for an application that
    it does not judge. "fail" rolls the release back at once. "pass" lets the step end, but only
    from a call after the bake.

    A rollout uses the judges that the leader had when the release was made. The rollout is held,
    and continues only after a "pass", if a judge:

    - raises, or takes more than 30 seconds,
    - still says "wait" after the bake and the rollout's timeout, or
    - is not installed on a new leader.
    """

    name: Annotated[str, msgspec.Meta(pattern=r"^[a-z][a-z0-9_-]{0,39}\Z")]
    judge: Callable[..., Awaitable[StepVerdict | None]]
    interval_s: Annotated[float, msgspec.Meta(ge=0.01, le=3600)] = 10.0


class LeaderTask(msgspec.Struct, frozen=True, kw_only=True):
    """Work that starts each time a server becomes the leader, and is cancelled when that ends.

    A plugin's `run(context, term)` receives its `PluginContext` and the term of this leadership. It
    is a supervised task: it is restarted if it raises. If it returns, it runs again in the next
    term. A reload that removes the plugin's settings cancels it.

    A deposed leader may work on for a moment while the next one begins. Each leadership has a
    higher term than all before it, so use the term as a fencing token: store it with the result, by
    compare-and-swap, and give up if a higher one is there. A snapshot that is restored from another
    cluster may bring higher terms with it.

    A built-in feature's `run` receives only the server's `ReplicatedState`.
    """

    name: str
    run: Callable[..., Coroutine[Any, Any, None]]


class SelfCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A test of the registry itself, for `registry status`, the web UI, alerts and `ok-to-stop`.

    `run(context)` receives the `PluginContext`, and returns a `Finding` for each problem. With
    `where="server"` it runs on each server, whose name is the default for the finding's `node`.
    With "leader" it runs only on the leader.

    `run` is called on demand and has 2 seconds, so cache the result of slow work. If it raises or
    times out, the finding is "unknown".

    If one voter passes a check that is critical on all other voters, `ok-to-stop` refuses to stop
    that voter. If the check's name ends in "-releases", `registry release status` also prints its
    findings.

    A built-in feature's `run` receives the `AgentFacade`, which acts with the server's token.
    """

    name: str
    run: Callable[..., Awaitable[Iterable[Finding]]]
    where: Literal["leader", "server"] = "server"


class CallHandler(msgspec.Struct, frozen=True, kw_only=True):
    """Answers calls that agents send to the leader, or with `where="server"` to any server.

    A plugin sends a call with `PluginContext.call`. `request` and `response` are types that msgspec
    can decode. Each message may have 256 KiB.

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
        match self.needs:
            case (_, "{argument}" | "{each}" as name, _):
                raise ValueError(f"CallHandler.needs: a call has no {name}")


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


class PluginMetrics(Protocol):
    """Records the metric `plugins.PLUGIN.NAME` among the agent's own. Any thread may call it.

    Names have lower-case letters, digits, `_` and dots. A metric has up to 8 labels, which cannot
    be called "name", "value", "amount", "self" or "quantile"; their values are cut to 128
    characters. Each set of labels is a series. Values beyond a plugin's first 256 series are
    dropped, and counted in `plugin.metrics_dropped`. All methods raise `ValueError` for an invalid
    name, an infinite value, and a name that was used for another kind of metric.
    """

    def count(self, name: str, amount: float = 1, /, **labels: str) -> None:
        """Add an amount, which is not negative, to a counter."""
        ...

    def gauge(self, name: str, value: float, /, **labels: str) -> None:
        """Set a gauge. NaN means that its value is unknown."""
        ...

    def sample(self, name: str, value: float, /, **labels: str) -> None:
        """Add a value to a summary with quantiles, usually milliseconds."""
        ...


class PluginContext(Protocol):
    """The agent's data and services for a started plugin.

    Use it only on the plugin's own event loop, which also runs `registry_start`.
    """

    @property
    def plugin(self) -> str:
        """The plugin's name, as reports show it."""
        ...

    @property
    def settings(self) -> Any:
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
    reported, but the new settings stay in force.
    """
    raise NotImplementedError


@hookspec
def registry_storage_engines() -> Iterable[StorageEngine]:
    """Return storage engines.

    Called once at start, before any store is opened. If it raises, this plugin's engines are not
    available, and an agent that is configured to use one does not start.
    """
    raise NotImplementedError


@hookspec
def registry_log_engines() -> Iterable[LogEngine]:
    """Return engines that can keep the replicated log in place of Raft.

    Called once at start, on servers. `open` runs in a worker thread of the plugin, and the methods
    of the log on the agent's event loop. If the hook raises, this plugin's engines are not
    available, and a server whose `log_engine` names one does not start.
    """
    raise NotImplementedError


@hookspec
def registry_check_types() -> Iterable[CheckType]:
    """Return types of checks.

    Called once at start, on every agent. If it raises, this plugin's types are not available, and
    definitions that use them are rejected with an error that names the type.
    """
    raise NotImplementedError


@hookspec
def registry_definition_sources() -> Iterable[DefinitionSource]:
    """Return formats of configuration and definition files.

    Called once at start, and by `registry validate`, before configuration files are read. If it
    raises, files in these formats are not read.
    """
    raise NotImplementedError


@hookspec
def registry_service_transforms() -> Iterable[ServiceTransform]:
    """Return functions that change service definitions.

    Called once at start, on every agent, before configuration files are read. `transform` runs in a
    worker thread of the plugin, when files are read and when a service is registered over HTTP. If
    the hook raises, this plugin's transforms are not available.
    """
    raise NotImplementedError


@hookspec
def registry_service_sources() -> Iterable[ServiceSource]:
    """Return sources of services.

    Called once at start, on every agent. `watch` runs on the plugin's own event loop, after
    `registry_start`. With access control, the services are registered with the token for services
    from files. If the hook raises, the services of this plugin's sources are removed.
    """
    raise NotImplementedError


@hookspec
def registry_watch_handlers() -> Iterable[WatchHandler]:
    """Return actions that watches can trigger.

    Called once at start, on every agent. If it raises, watches that use these actions are rejected.
    """
    raise NotImplementedError


@hookspec
def registry_change_sinks() -> Iterable[ChangeSink]:
    """Return receivers of the changes of the replicated state.

    Called once at start, on servers. `deliver` runs on the plugin's own event loop, between
    `registry_start` and `registry_stop`. If the hook raises, this plugin's sinks are not available.
    """
    raise NotImplementedError


@hookspec
def registry_kv_validators() -> Iterable[KvValidator]:
    """Return functions that accept or refuse writes of keys.

    Called once at start, on servers; install the plugin on each, since any may become the leader.
    If the hook raises, this plugin's validators are not available.

    `validate` runs on the leader, after the token is checked and before the write is proposed. It
    runs on the plugin's own event loop if it is async, otherwise in a worker thread. It may see the
    same write twice, for example when the write is retried after a change of leader.
    """
    raise NotImplementedError


@hookspec
def registry_key_services() -> Iterable[KeyService]:
    """Return services that protect the keys that encrypt the secrets of releases.

    Called once at start, on servers with access control. The functions run on the plugin's own
    event loop if they are async, otherwise in a worker thread. If the hook raises, this plugin's
    services are not available, and a server that is configured to use one does not start.
    """
    raise NotImplementedError


@hookspec
def registry_http_routes() -> Iterable[HttpRoute]:
    """Return additional routes of the HTTP API, and applications to mount in it.

    Called once when the HTTP server is created. They run on the plugin's own event loop. If one
    raises, the client receives a 500 that names the plugin.
    """
    raise NotImplementedError


@hookspec
def registry_login_types() -> Iterable[LoginType]:
    """Return types of the auth methods that exchange bearer tokens for ACL tokens.

    Called once at start, on servers with access control; install the plugin on each. The functions
    run on the leader: on the plugin's own event loop if they are async, otherwise in a worker
    thread. If the hook raises, logins with this plugin's types are refused.
    """
    raise NotImplementedError


@hookspec
def registry_discovery_providers() -> Iterable[DiscoveryProvider]:
    """Return providers that find the agents to join, for example in a cloud.

    Called once at start, and by `registry validate`, if a join address names a provider. The
    functions run in a worker thread of the plugin. If the hook raises, an agent that is configured
    to use one of this plugin's providers does not start.
    """
    raise NotImplementedError


@hookspec
def registry_ui_panels() -> Iterable[UiPanel]:
    """Return panels for the web UI.

    Called once when the HTTP server is created, on every agent; only agents with the web UI (`-ui`)
    show the panels. `render` runs each time a panel is shown: on the plugin's own event loop if it
    is async, otherwise in a worker thread. If it raises, times out or does not return text, the
    panel shows an error instead. After several failures in a row it is suspended for a while. If
    the hook raises, this plugin's panels are not available.
    """
    raise NotImplementedError


@hookspec
def registry_front_ends() -> Iterable[FrontEnd]:
    """Return servers for further protocols.

    Called once at start, on every agent. The servers run on the plugin's own event loop. If the
    hook raises, this plugin's front ends are not available.
    """
    raise NotImplementedError


@hookspec
def registry_server_protocols() -> Iterable[ServerProtocol]:
    """Return further protocols for the server port.

    Called once at start, on servers. `serve` runs on the plugin's own event loop, for connections
    that arrive between `registry_start` and `registry_stop`. If the hook raises, callers of this
    plugin's protocols are refused.
    """
    raise NotImplementedError


@hookspec
def registry_leader_tasks() -> Iterable[LeaderTask]:
    """Return work that only the leader does.

    Called once at start, on servers; install the plugin on each. The tasks run on the plugin's own
    event loop, after `registry_start`. If the hook raises, this plugin's tasks do not run.
    """
    raise NotImplementedError


@hookspec
def registry_rollout_judges() -> Iterable[RolloutJudge]:
    """Return judges of the steps of rollouts.

    Called once at start, on servers; install the plugin on each. `judge` runs on the leader, on the
    plugin's own event loop, after `registry_start`. If the hook raises, new rollouts go ahead
    without this plugin's judges. To prevent that, name the plugin in `plugins.require`.
    """
    raise NotImplementedError


@hookspec
def registry_self_checks() -> Iterable[SelfCheck]:
    """Return checks of whether the plugin's work succeeds.

    Called once at start, on servers; install the plugin on each. `run` runs on the plugin's own
    event loop, after `registry_start`. If the hook raises, this plugin has an "unknown" finding.
    """
    raise NotImplementedError


@hookspec
def registry_calls() -> Iterable[CallHandler]:
    """Return handlers of calls between agents.

    Called once at start, on servers; install the plugin on each. `answer` runs on the plugin's own
    event loop, after `registry_start`. If the hook raises, this plugin's calls fail.
    """
    raise NotImplementedError


@hookspec
def registry_cli_commands() -> Iterable[CliCommand]:
    """Return commands for the command line.

    Called for help and completion, and if no built-in command matches.
    """
    raise NotImplementedError
