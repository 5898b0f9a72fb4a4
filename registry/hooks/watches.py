"""Watches: actions of watches, receivers of all changes, and validators of writes."""

from collections.abc import (
    Awaitable,
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from typing import Annotated, Any, Literal

import msgspec

from registry.enums import Verb
from registry.escapes import escape_bytes
from registry.hooks.generics import TypeForm
from registry.hooks.lifecycle import PluginContext
from registry.hooks.markers import hookspec
from registry.plugin_api import Check, Configuration, Entry, InstanceHealth, Node, Service
from registry.values.definitions import WatchDefinition


class UserEvent(msgspec.Struct, frozen=True, kw_only=True):
    """An event that was fired with `registry event`."""

    id: str
    name: str
    payload: bytes = b""


class WatchData(bytes):
    """The result of a watch: the JSON that `registry watch` prints, and the same data with types.

    The watch's type decides which attribute is filled. The others are empty. Do not modify them.

    | type | attribute |
    |---|---|
    | "key", "keyprefix" | `entries`: each `Entry`; empty if the key does not exist |
    | "services" | `services`: the tags by the service's name |
    | "nodes" | `nodes`: each `Node` |
    | "service" | `instances`: each `InstanceHealth` |
    | "instances" | `instances_by_service`: the `InstanceHealth`s by the service's name |
    | "checks" | `checks`: each `Check` |
    | "event" | `events`: each new `UserEvent` |
    | "agent_service" | `service`: the `Service` |
    | "appconfig" | `values`: the merged values; `configuration`: their `Configuration` |
    """

    entries: Sequence[Entry] = ()
    services: Mapping[str, Sequence[str]] = {}
    nodes: Sequence[Node] = ()
    instances: Sequence[InstanceHealth] = ()
    instances_by_service: Mapping[str, Sequence[InstanceHealth]] = {}
    checks: Sequence[Check] = ()
    events: Sequence[UserEvent] = ()
    service: Service | None = None
    values: Mapping[str, Any] = {}
    configuration: Configuration | None = None


class WatchHandler[SettingsT = Any](msgspec.Struct, frozen=True, kw_only=True):
    """An action that a watch can trigger.

    `key` is the field of a watch definition that selects it, in place of "args". `settings` is the
    type of the key's value, as for `CheckType`.

    `create(settings, watch)` receives the converted value and the `WatchDefinition`. To reject the
    watch, it raises `ValueError` with one sentence. It returns a plain or async function of (index,
    `WatchData`). Each watch makes one call at a time; changes during a call are merged into the
    next call. To keep a connection, return an object with `__call__` and `close`. It is closed like
    a `CheckRunner`. `registry reload` creates it again. The reload after an edit of a file does so
    only if the watch or a plugin's settings have changed, or if the last call has failed.
    """

    key: str
    settings: TypeForm[SettingsT]
    create: Callable[
        [SettingsT, WatchDefinition], Callable[[int, WatchData], Awaitable[None] | None]
    ]


@hookspec
def registry_watch_handlers(get_settings: Callable[[], Any]) -> Iterable[WatchHandler]:
    """Return actions that watches can trigger.

    Called once at start, on every agent. If it raises, watches that use these actions are rejected.
    """
    raise NotImplementedError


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
    kind: ChangeKind
    key: str
    value: Any = None
    origin: Origin | None = None


class CursorLost(Exception):
    """Raised by a sink's `deliver` if the sink has lost earlier changes. It then receives "reset"
    and the complete state."""


#: What a `Change` is about.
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
    deliver: Callable[[PluginContext, Sequence[Change]], Any]
    kinds: frozenset[ChangeKind] = frozenset({"kv", "node", "service", "check", "member"})
    where: Literal["leader", "server"] = "leader"
    batch_max: Annotated[int, msgspec.Meta(ge=1)] = 500


@hookspec
def registry_change_sinks() -> Iterable[ChangeSink]:
    """Return receivers of the changes of the replicated state.

    Called once at start, on servers. `deliver` runs between `registry_start` and `registry_stop`:
    on the plugin's own event loop if it is async, otherwise in a worker thread. If the hook raises,
    this plugin's sinks are not available.
    """
    raise NotImplementedError


class WriteRefused(Exception):
    """Raised by a validator to refuse a write. The client gets `status` (400 or 403) and `text`."""

    def __init__(self, text: str, status: int = 400) -> None:
        self.text = escape_bytes(str(text))
        self.status = 403 if status == 403 else 400
        super().__init__(text)


class KvWrite(msgspec.Struct, frozen=True, kw_only=True):
    """A requested write of one key.

    `verb` is "set", "cas", "lock", "unlock", "delete", "delete-cas" or "delete-tree" (`key` is then
    the prefix). `value` is None for deletions. It is empty if a client sends none, as is usual for
    "lock" and "unlock".
    """

    verb: Verb
    key: str
    value: bytes | None = None
    flags: int = 0
    origin: Origin | None = None


class KvValidator(msgspec.Struct, frozen=True, kw_only=True):
    """Validates writes of keys under `prefix` before they are proposed.

    `validate` is called once for each request that writes under `prefix`. It receives all KV writes
    of the request in order. For a transaction, that *includes the writes outside the prefix*. It
    returns to accept the writes, and raises `WriteRefused` to refuse them all. It may be async,
    or block, for 2 seconds at most.

    Returning a false value, such as `False` or numpy's `False`, also refuses the writes, with 400.
    But `None`, 0 and an empty collection, such as a list of errors, accept them. A result that is
    neither true nor false, such as an array of several values, counts as an exception.

    Any other exception refuses that request too, with 403. A timeout refuses it with 503. With
    `on_failure="allow"`, the request is accepted unchecked in both cases.
    """

    name: str
    validate: Callable[[Sequence[KvWrite]], Any]
    prefix: str = ""
    on_failure: Literal["allow", "refuse"] = "refuse"


@hookspec
def registry_kv_validators(get_settings: Callable[[], Any]) -> Iterable[KvValidator]:
    """Return functions that accept or refuse writes of keys.

    Called once at start, on servers; install the plugin on each, since any may become the leader.
    If the hook raises, this plugin's validators are not available.

    `validate` runs on the leader, after the token is checked and before the write is proposed. It
    runs on the plugin's own event loop if it is async, otherwise in a worker thread. It may see the
    same write twice, for example when the write is retried after a change of leader.
    """
    raise NotImplementedError
