"""The base classes of commands and queries, and the transaction in which a command runs.

Each family module (`kv`, `sessions`, `locks`, …) defines its records, tables, commands and
queries; the catalog, the largest family, has several modules. `registry.state.machine` lists them.
"""

# Annotations are not postponed in this module. msgspec would compile those of `Command` and `Query`
# again for each subclass, which slows down the start of a server.

from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator, Sequence
from functools import cache
from typing import (
    Any,
    ClassVar,
    Final,
    NamedTuple,
    Protocol,
    get_args,
    get_origin,
    override,
)

import msgspec

from registry.acl.filtered_results import Filtered
from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.enums import EventAction, ReadMode, RefusalKind, Resource, TimelineKind
from registry.state.acl.declarations import unfiltered, validate_declared
from registry.state.overlay import Overlay
from registry.state.tables import PlainRows, index_row
from registry.state.topics import Topic
from registry.storage.keys import STATE, decode_u64, encode_parts, encode_u64
from registry.storage.store import Reader
from registry.values.fields.bounds import TimeMs

_INDEX_PREFIX = STATE + encode_parts("index")

PLAIN_ROWS: Final = PlainRows({_INDEX_PREFIX: index_row})


class Event(msgspec.Struct, frozen=True, gc=False):
    """A command's own description of a change, for listeners such as the timeline.

    `kind` is a noun such as "acl", and `action` a participle such as "created". `is_routine` marks
    frequent automatic changes, such as logins. `prefix` is the KV prefix that the event concerns.
    """

    kind: TimelineKind
    action: EventAction
    name: str = ""
    node: str = ""
    service: str = ""
    service_id: str = ""
    reason: str = ""
    is_routine: bool = False
    prefix: bytes = b""


class Transaction(Overlay):
    """Collects the changes of one batch of commands, and the topics that they touch.

    `begin` starts the next command. `index` and `now_ms` are that command's log index and the time
    that the leader put into it. Commands must use no other clock. `undo` reverts the current
    command.
    """

    __slots__ = (
        "_mark",
        "catalog_changes",
        "decoded",
        "ended_sessions",
        "events",
        "index",
        "key_changes",
        "now_ms",
        "origin",
        "released",
        "touched",
        "trees_deleted",
    )

    def __init__(self, below: Reader, index: int = 0, now_ms: int = 0) -> None:
        super().__init__(below)
        self.index = index
        self.now_ms = now_ms
        #: A cache of decoded rows that every command needs. It outlives the batch, but may be
        #: emptied at any time. Code that writes a cached row must also update it here.
        self.decoded: dict[bytes, Any] = {}
        #: Topics in the order in which the commands touched them, with duplicates.
        self.touched: list[Topic] = []
        #: Number of keys that the current command released because their sessions ended
        #: (`kv.release_keys`).
        self.released = 0
        #: Number of keys that the current command deleted with `kv.delete_tree`.
        self.trees_deleted = 0
        #: The sender of the current command.
        self.origin: WriteOrigin | None = None
        #: The old and the new record of each node, service and check that the current command
        #: changed, for the listeners. None stands for a record that does not exist.
        self.catalog_changes: list[tuple[Any, Any]] = []
        #: (key, old entry, new entry) for each key that the current command changed. A deleted tree
        #: appears as (prefix, None, None).
        self.key_changes: list[tuple[bytes, Any, Any]] = []
        #: The current command's changes outside the catalog and the keys, for the listeners.
        self.events: list[Event] = []
        #: The ids of the sessions that the current command ended, for the listeners.
        self.ended_sessions: list[str] = []
        self._mark = 0

    def begin(self, index: int, now_ms: int) -> None:
        self.clear_undo_log()
        self.index = index
        self.now_ms = now_ms
        self.released = self.trees_deleted = 0
        self.catalog_changes = []
        self.key_changes = []
        self.events = []
        self.ended_sessions = []
        self._mark = len(self.touched)

    def undo(self) -> None:
        self.rollback()
        self.decoded.clear()
        del self.touched[self._mark :]
        self.catalog_changes = []
        self.key_changes = []
        self.events = []
        self.ended_sessions = []

    def touch(self, *topics: Topic) -> None:
        self.touched.extend(topics)

    def command_topics(self) -> list[Topic]:
        """The topics that the current command has touched."""
        return self.touched[self._mark :]

    def mark_changed(self, name: str, *topics: Topic) -> None:
        """Record that this command changed `name`, such as "service.web", and touch `topics`.

        `max_index(reader, name)` then returns this command's index.
        """
        self.put(_INDEX_PREFIX + name.encode("utf-8", "surrogateescape"), encode_u64(self.index))
        self.touched.extend(topics)

    def raise_index(self, name: str, index: int) -> None:
        """Raise the named index to `index`, if it is lower."""
        if index > max_index(self, name):
            self.put(_INDEX_PREFIX + name.encode(), encode_u64(index))

    def drop_index(self, name: str) -> None:
        self.delete(_INDEX_PREFIX + name.encode("utf-8", "surrogateescape"))

    def changes_records(self) -> bool:
        """Whether anything has been written, other than the named indexes."""
        return not all(key.startswith(_INDEX_PREFIX) for _, key, _ in self.batch().operations)

    def with_indexes[Record: msgspec.Struct](self, new: Record, old: Any) -> Record:
        """`new` with this command's ModifyIndex, and the CreateIndex of `old` if not None."""
        created = self.index if old is None else old.create_index
        return msgspec.structs.replace(new, create_index=created, modify_index=self.index)


def max_index(reader: Reader, *names: str) -> int:
    """Return the index of the last change to any of `names` (see `mark_changed`), or 0."""
    found = 0
    for name in names:
        raw = reader.get(_INDEX_PREFIX + name.encode("utf-8", "surrogateescape"))
        if raw is not None:
            found = max(found, decode_u64(raw))
    return found


class WriteOrigin(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """Who sent a write. It is only recorded, and never affects a command's result."""

    client: str = ""  # the IP address of the HTTP client
    reason: str = ""  # the reason that the client gave
    identity: str = ""  # "plugin:NAME" for the write of a plugin
    accessor: str = ""  # the token's accessor id; the leader overwrites what the sender claims
    is_dry_run: bool = False  # the leader checks the command and returns `WOULD_SUCCEED`
    # The node's name, if the write is an agent's sync of its own services and checks.
    agent: str = ""
    via: str = ""  # the name of the node whose agent received the client's request


class Listener(NamedTuple):
    """Decorates a function that runs after each command that was not refused, to react to it.

    The function shares the command's transaction, so the rules of `Command.apply` hold for it.
    Listeners run in the order of the schema, even if their feature is disabled.
    """

    run: Callable[[Transaction], None]


class CatalogListener(Listener):
    """A `Listener` that runs only if the command changed a node, service or check."""


class Command[T = object](msgspec.Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """One change of the state. A `Command[T]` has a result of type `T`, unless it is refused.

    `apply` must depend on nothing but the command and the transaction, so that all servers reach
    the same state. Subclasses set `tag="family-verb"`. The meaning of a tag never changes after a
    release. Random values such as ids are fields, which `stamped` fills in on the leader before it
    proposes the command.

    `apply` returns a `Refused` to reject the command. The caller then undoes its changes. The
    leader can refuse any command, so `T` does not include `Refused`.
    """

    #: The feature level that introduced this command (`registry.state.level`).
    level: ClassVar[int] = 1

    #: Extra seconds that a caller waits for this command, on top of the usual timeout.
    takes_s: ClassVar[float] = 0.0

    #: Whether `apply` may take longer than a step of the event loop. It then runs in a thread, on a
    #: snapshot, while later entries wait (`StateMachine.preparation`).
    is_slow: ClassVar[bool] = False

    #: Whether the command is safe to run twice, and so is retried after an unknown outcome (R-66).
    #: Leave this False if a sender can make the command slow: a retry could stall the next leader.
    repeatable: ClassVar[bool] = False

    #: Whether a concurrent write can change which permissions the command needs. If so, `apply`
    #: checks them again (`registry.state.acl.rechecked`).
    is_contested: ClassVar[bool] = False

    #: Consul's name for the request, in metrics and logs; "" = the name of the class.
    rpc_name: ClassVar[str] = ""
    #: The name of the metric that times this command on the leader; "" = none.
    timer: ClassVar[str] = ""
    #: False for a command that a rate limit must never hold back, such as a step of a restore.
    is_rate_limited: ClassVar[bool] = True
    #: Whether `registry.state.limits` applies. False for commands such as deletes, which must also
    #: work on oversized names that were imported from Consul.
    has_size_limits: ClassVar[bool] = True
    #: Whether a client may ask for a dry run (`WriteOrigin.is_dry_run`).
    has_dry_run: ClassVar[bool] = False

    #: The leader's wall clock when it proposed the command, in ms since 1970; 0 = not stamped yet.
    now_ms: TimeMs = 0
    origin: WriteOrigin | None = None

    #: Whether an unknown token is treated as having no permissions, instead of being refused.
    ignores_token: ClassVar[bool] = False

    @override
    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        if "apply" in vars(cls):
            # The permission of a base that has another `apply` was chosen for another effect.
            base = next(each for each in cls.__mro__[1:] if "apply" in vars(each))
            validate_declared(cls, base, "authorize")

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Raise `PermissionDenied` unless the token may do this
        (`registry.state.acl.declarations`)."""
        raise NotImplementedError

    def visible(self, permissions: Permissions, value: Any) -> Any:
        """Return the part of the result that the token may see. `value` may be a `Refused`."""
        return value

    def stamped(self, now_ms: int) -> Command[T]:
        """A copy with the leader's wall-clock time and fresh ids filled in."""
        return msgspec.structs.replace(self, now_ms=now_ms)

    def apply(self, tx: Transaction) -> T | Refused:
        raise NotImplementedError


class NeededStep(NamedTuple):
    """Declares that the leader must let a feature process `commands` before it proposes them.

    State modules are loaded even for a disabled feature. So a leader without the feature knows that
    this step is missing, and refuses the commands (`registry.server.writes.pipeline`).
    """

    name: str  # the name of the processing step
    feature: str
    commands: tuple[type[Command], ...]


class Refused(msgspec.Struct, frozen=True, tag=True):
    """The reason why a command was refused. It is the same on every server.

    `kind` determines the HTTP status in `registry.http.responses.errors`: "invalid" gives 500 with
    the text (as Consul's servers answer), "bad-request" 400, "not-found" 404, "conflict" 409,
    "unavailable" 503.
    """

    reason: str
    kind: RefusalKind = "invalid"


#: The result of a successful dry run.
WOULD_SUCCEED: Final = Refused("", "dry-run")


class CachePolicy(msgspec.Struct, frozen=True, kw_only=True):
    """Declares that agents may cache the results of a query: `cache_policy = CachePolicy()`.

    Agents then cache its responses, merge equal blocking reads, and may keep a *view*: a copy of
    the result that the servers keep current. The query's `authorize` must not depend on the state,
    and every change of its result must touch one of its topics.
    """

    #: A predicate on the query. If true, every write invalidates the query's cached responses, not
    #: only writes to its topics. Use it if the topics miss changes or are costly to compute.
    is_untracked: Callable[[Any], object] = lambda query: False
    #: Whether blocking reads in the default consistency mode also wait on the agent's view. The
    #: leader still answers each read, so this helps only if many clients of one agent watch the
    #: same result.
    has_many_watchers: bool = False
    #: Whether a view also answers reads without `?cached`. It then answers all stale and blocking
    #: reads, and default reads while no server is reachable. `?consistent` and `?max_stale` always
    #: need a server.
    outlasts_servers: bool = False
    #: Whether a client agent writes its views to disk. Query and result must have no secret.
    is_stored: bool = False
    #: Returns true for a query whose arguments may contain a secret. Its view stays off the disk.
    names_secret: Callable[[Any], object] = lambda query: False


class Query[T = object](msgspec.Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """One read. The answer depends only on the query and the state.

    A `Query[T]` has a value of type `T`, which includes None and `Refused` if `run` returns them.

    `run` returns `(index, value)`. The index is sent as `X-Consul-Index`, after the caller has
    replaced 0 by 1. `topics` returns the topics that a blocking read waits for: every change of the
    answer touches one of them. They should be as narrow as possible without running the query.
    """

    #: The feature level that introduced this query (`registry.state.level`).
    level: ClassVar[int] = 1

    #: Whether the response has the header `X-Consul-Effective-Consistency`.
    tells_consistency: ClassVar[bool] = False
    #: The topics that a blocking read waits for. Override `topics` instead if they depend on the
    #: query's arguments. Empty for a query that never blocks.
    waits_for: ClassVar[tuple[Topic, ...]] = ()
    #: Whether a blocking read also runs again when the permissions of its token change.
    wakes_on_new_permissions: ClassVar[bool] = False
    #: How many seconds the query waits for a leader to be elected; None = the configured time.
    hold_s: ClassVar[float | None] = None
    #: Whether the query is CPU-heavy. If so, it always runs in a thread, on a snapshot.
    is_slow: ClassVar[bool] = False
    #: Throttles a costly query that most writes wake. If a rerun finds nothing new, or updates a
    #: view, the server pauses the query for `rest_factor` times the duration of that rerun.
    rest_factor: ClassVar[int] = 0
    #: Whether clients get the index of the last change to the query's topics, instead of the index
    #: that `run` returns (`registry.state.subjects`).
    uses_subject_index: ClassVar[bool] = False
    #: How agents may cache the results; None = not at all. Subclasses do not inherit this.
    cache_policy: ClassVar[CachePolicy | None] = None

    #: Consul's name for the request, in metrics and logs; "" = the name of the class.
    rpc_name: ClassVar[str] = ""
    #: False for a query that a rate limit must never hold back. For example, token lookups must
    #: work, or an operator could not reload the configuration to lift the limit.
    is_rate_limited: ClassVar[bool] = True

    #: Whether an unknown token is treated as having no permissions, instead of being refused.
    ignores_token: ClassVar[bool] = False
    #: The ACL resources, such as "node", whose rules can hide rows of the result (see `may_hide`).
    filtered_by: ClassVar[tuple[Resource, ...]] = ()
    #: Whether this class leaves `authorize` and `visible` to its subclasses. It is not inherited.
    is_base: ClassVar[bool] = False

    @override
    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        reads = vars(cls).keys() & {"run", "run_as", "rows", "rows_as", "source", "pages_as"}
        if reads and not vars(cls).get("is_base"):
            validate_declared(cls, Query, "authorize", "visible")
            if cls._filters_a_finished_list():
                raise TypeError(
                    f"{cls.__name__} would keep the rows that a token may not read: "
                    "filter them in `run_as` while you scan, or make it a `Listing`"
                )
        cls.cache_policy = vars(cls).get("cache_policy")
        if cls.cache_policy and not cls._can_block():
            raise TypeError(
                f"{cls.__name__} has a cache policy, so it must declare `waits_for` or `topics`"
            )

    @classmethod
    def _filters_a_finished_list(cls) -> bool:
        results = (each for base in vars(cls).get("__orig_bases__", ()) for each in get_args(base))
        is_list = any(get_origin(each) in (list, dict) for each in results)
        return is_list and cls.run_as is Query.run_as and cls.visible is not unfiltered

    @classmethod
    def _can_block(cls) -> bool:
        return bool(cls.waits_for) or cls.topics is not Query.topics

    @property
    def repeatable(self) -> bool:
        """Whether the query is retried on another server if its server fails (R-66).

        A slow query is not retried: it may have caused the failure, and would take down the next
        server too. Queries that can block are always retried, because a watch must survive a change
        of leader. A subclass may set `repeatable = False`.
        """
        return not self.is_slow or self._can_block()

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Raise `PermissionDenied` unless the token may ask this
        (`registry.state.acl.declarations`)."""
        raise NotImplementedError

    def visible(self, permissions: Permissions, value: Any) -> Any:
        """The part of a value that the token may see. Not called for None and `Refused`."""
        raise NotImplementedError

    def further_topics(self, value: Any) -> tuple[Topic, ...]:
        """Return extra topics that are only known from the result `value`.

        If these topics are new to a blocking read, it subscribes to them and runs the query again.
        """
        return ()

    def captured_token(self, reader: Reader) -> str:
        """Return a stored token to run the query with, or "" to use the caller's token."""
        return ""

    def listed_prefixes(self) -> Sequence[bytes]:
        """The key prefixes that need the permission `list` with `acl.enable_key_list_policy`."""
        return ()

    def under_key_list_policy(self) -> Query[T]:
        """Return the query to run when `acl.enable_key_list_policy` is on.

        The returned query may ask for fewer keys than this one, to avoid being denied.
        """
        return self

    def may_hide(self, permissions: Permissions) -> bool:
        """Whether the token's rules could hide rows of the result, regardless of the data."""
        return any(map(permissions.hides_some, self.filtered_by))

    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        """Whether the query's arguments name something that the token may not read.

        The answer is then marked as filtered even if no row was removed. Otherwise that mark would
        reveal which hidden names exist. `is_empty` says whether the answer is empty.
        """
        return False

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, T]:
        """Like `run`, but return only what the token may see.

        This default filters the finished value, which suits a single record. A query that scans
        overrides it and drops each hidden row at once. Otherwise a caller without any right could
        make the server hold a whole table.
        """
        index, value = self.run(reader)
        if value is None or type(value) is Refused:
            return index, value
        return index, self.visible(permissions, value)

    def run(self, reader: Reader) -> tuple[int, T]:
        """Return `(index, value)`, unfiltered. Subclasses override this, `run_as`, or both."""
        return self.run_as(ALL_PERMISSIONS, reader)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return self.waits_for


class DiscoveryQuery[T = object](Query[T], frozen=True, kw_only=True):
    """Base class of queries for nodes and services. A response header shows their consistency."""

    tells_consistency: ClassVar[bool] = True
    filtered_by: ClassVar[tuple[Resource, ...]] = ("node", "service")


class Rows[Row]:
    """An iterator over a long answer. `index` is valid after the last item was read."""

    __slots__ = ("_items", "index")

    def __init__(self, items: Generator[Row, None, int]) -> None:
        self._items = items
        self.index = 0

    def __iter__(self) -> Iterator[Row]:
        self.index = yield from self._items


class Listing[Row](Query[list[Row]], frozen=True, kw_only=True):
    """A query whose answer is a list of any length. `rows` yields the items one by one.

    A list that is made from ranges of keys should be a `registry.state.lists.query.PagedList`.
    """

    is_base = True

    @classmethod
    @cache
    def row_type(cls) -> Any:
        """Return the type that the class has given as `Row`."""
        bases = (base for each in cls.__mro__ for base in vars(each).get("__orig_bases__", ()))
        return next(get_args(it)[0] for it in bases if issubclass(get_origin(it) or it, Listing))

    def rows(self, reader: Reader) -> Generator[Row, None, int]:
        """Yield the items and return the index, which may depend on all of them."""
        return self.rows_as(ALL_PERMISSIONS, reader)

    @override
    def run(self, reader: Reader) -> tuple[int, list[Row]]:
        rows = Rows(self.rows(reader))
        value = list(rows)
        return rows.index, value

    def rows_as(self, permissions: Permissions, reader: Reader) -> Generator[Row, None, int]:
        """Like `rows`, but filtered for a token. Subclasses override this, `rows`, or both."""
        rows = Rows(self.rows(reader))
        for row in rows:
            yield from self.visible(permissions, [row])
        return rows.index

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Row]]:
        rows = Rows(self.rows_as(permissions, reader))
        value = list(rows)
        return rows.index, value


#: A blocking read may carry an index that this follower or view has not reached. It waits this long
#: to catch up. Then the read is forwarded, because only the leader knows if the index exists.
LAG_S = 0.2


class ReadOptions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Options of a read. Times are in milliseconds."""

    datacenter: str = ""
    mode: ReadMode = "default"
    max_stale_ms: int | None = None
    #: A server whose state has not reached this index passes a stale read on to the leader.
    min_position: int = 0
    min_index: int = 0  # block until the index is greater than this; 0 = do not block
    wait_ms: int = 0  # the time to block, with default, maximum and jitter already applied
    #: Whether the caller accepts a list as `registry.state.lists.pages.Pages`.
    #: `ReadResult[T]` does not show pages, so handlers use `takes_pages` of `ask`, whose type does.
    takes_pages: bool = False


class ReadResult[T = object](msgspec.Struct, frozen=True, kw_only=True, weakref=True):
    """An answer, and the values for its response headers."""

    index: int
    value: T
    known_leader: bool = True
    last_contact_ms: int = 0
    mode: ReadMode = "default"  # the consistency mode that was used
    filtered: Filtered = Filtered.NO

    def with_value[New](self, value: New) -> ReadResult[New]:
        """Return a copy with another value, which may have another type."""
        untyped: ReadResult[Any] = self
        return msgspec.structs.replace(untyped, value=value)


class ReadQuery(Protocol):
    """A function that answers any query."""

    def __call__[T](self, query: Query[T], options: ReadOptions, /) -> Awaitable[ReadResult[T]]: ...


class WriteCommand(Protocol):
    """A function that executes any command, and returns its result or its refusal."""

    def __call__[T](self, command: Command[T], /) -> Coroutine[Any, Any, T | Refused]: ...
