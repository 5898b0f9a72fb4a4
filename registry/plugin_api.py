"""The in-process API for plugins: `context.api`, and `request.state.api` in a route.

    entry = await api.kv.get("app/port")
    await api.kv.put("app/port", b"8080")
    async for instances in api.health.service("web", passing=True).watch():
        ...

It works on servers and client agents, from any event loop, and opens no connection to the agent.
Cancelling a call ends it; a cancelled write may still take effect.

**Names.** The catalog compares the names and ids of nodes, services and checks in lower case.

**Permissions.** `context.api` allows only what the plugin declares in `registry_permissions`, even
while access control is off. A call from a client agent, or to another datacenter, must also be
allowed by the agent's token for plugins. `request.state.api` has the permissions of the route's
client instead. Lists leave out what may not be read.

**Cached reads.** To keep reading the catalog, health and keys while the servers are down, use
`api.using(consistency="cached")`. As for DNS and `?cached`, the agent then answers from a *view*:
its own copy of the result, which the servers keep current, usually within milliseconds. In an
outage, `Result.last_contact_ms` tells the view's age.

The first read with given arguments and token creates the view, so it needs a server. Secrets,
sessions, the plugin's store and other datacenters have no views. Each read of these is a stale
read, and needs a server.

**Errors** are those of `registry.errors`: `PermissionDenied`, `Rejected` for invalid arguments and
refused writes, and `Unavailable` if a retry may succeed. After `OutcomeUnknown`, a write may have
taken effect. A route that does not catch them answers as the HTTP API would.

**Limits.** 256 calls of `context.api` run at once. A further call waits up to 5 seconds, and then
raises `Overloaded`. Blocking reads have a separate limit: 16,384 for all plugins together.
"""

import asyncio
import random
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Generator,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Protocol

import msgspec

from registry.acl.filtering import Filtered
from registry.acl.rules import UNNAMED
from registry.enums import Access, Resource, TimelineKind
from registry.errors import Unavailable
from registry.redaction import redact_url
from registry.runtime.backoff import Backoff, retry_pause_s
from registry.runtime.lazy_names import lazy_names
from registry.values.catalog import (
    CRITICAL,
    META_PAIRS_MAX,
    PASSING,
    PORT_MAX,
    SERF_CHECK_ID,
    SERVERS_SERVICE_ID,
    WARNING,
    WEIGHT_MAX,
    Adjusted,
    Adjustment,
    Check,
    CheckSpec,
    InstanceHealth,
    Locality,
    Node,
    Service,
    ServiceAddress,
    ServicePort,
    Weights,
    format_address,
    metadata_error,
)
from registry.values.leases import Lease, has_lapsed, is_leased, lease_check
from registry.values.session import ServiceCheck, Session
from registry.values.steering import Drain, Target, as_registered
from registry.values.text.durations import parse_duration

# Few plugins use these names, so they must not slow down every start.
if TYPE_CHECKING:
    from registry.runtime.disk_tree import read_directory, repository_name
    from registry.runtime.file_tree import EntryKind, FileTree, TreeEntry, TreePath
    from registry.runtime.network_defaults import set_peer_rules
    from registry.runtime.tasks import task_group
    from registry.values.health.traffic import locality_of
    from registry.values.sizes.bounded_dict import BoundedDict
else:
    __getattr__ = lazy_names(
        __name__,
        {
            "registry.runtime.disk_tree": ["read_directory", "repository_name"],
            "registry.runtime.file_tree": ["FileTree", "TreeEntry", "EntryKind", "TreePath"],
            "registry.runtime.network_defaults": ["set_peer_rules"],
            "registry.runtime.tasks": ["task_group"],
            "registry.values.health.traffic": ["locality_of"],
            "registry.values.sizes.bounded_dict": ["BoundedDict"],
        },
    )

__all__ = [
    "CRITICAL",
    "META_PAIRS_MAX",
    "PASSING",
    "PORT_MAX",
    "SERF_CHECK_ID",
    "SERVERS_SERVICE_ID",
    "WAIT_S",
    "WARNING",
    "WEIGHT_MAX",
    "Adjusted",
    "Adjustment",
    "AgentCertificate",
    "Api",
    "Backoff",
    "BoundedDict",
    "BranchHead",
    "Catalog",
    "Certificates",
    "Check",
    "CheckSpec",
    "Configuration",
    "Configurations",
    "Consistency",
    "Drain",
    "Drains",
    "Entry",
    "EntryKind",
    "FileTree",
    "Filtered",
    "Health",
    "HttpRelay",
    "InstanceHealth",
    "InstanceReport",
    "KeyOperation",
    "Keys",
    "Lease",
    "Leases",
    "LocalServices",
    "Locality",
    "Node",
    "Permissions",
    "PluginStore",
    "Read",
    "RelayedRequest",
    "RelayedResponse",
    "ReleaseDetails",
    "ReleaseFiles",
    "ReleaseResult",
    "ReleaseState",
    "ReleasedApplication",
    "Releases",
    "Result",
    "Rule",
    "Service",
    "ServiceAddress",
    "ServiceCheck",
    "ServicePort",
    "Session",
    "Sessions",
    "SnapshotInfo",
    "Snapshots",
    "Status",
    "StoppedApplication",
    "Target",
    "Timeline",
    "TimelineEntries",
    "TimelineEntry",
    "TreeEntry",
    "TreePath",
    "Weights",
    "as_registered",
    "format_address",
    "has_lapsed",
    "is_leased",
    "lease_check",
    "locality_of",
    "metadata_error",
    "parse_duration",
    "read_directory",
    "redact_url",
    "repository_name",
    "set_peer_rules",
    "task_group",
]


#: How current a read must be, for `Api.using`.
Consistency = Literal["default", "stale", "consistent", "cached"]
#: The status of a check.
Status = Literal["passing", "warning", "critical"]

#: How long a blocking read waits by default.
WAIT_S = 300.0


class Rule(msgspec.Struct, frozen=True):
    """A permission that a plugin declares, like a rule of a policy. The most specific rule decides.

    `Rule("service", "write", name="web")` is for one name, `Rule("key", "read", prefix="app/")` for
    all names with a prefix, and `Rule("node", "read")` for all names. "write" includes "read". A
    release's secret needs "read" on both "key" and "secret". Snapshots need "write" on "acl".
    """

    resource: Literal["key", "secret", "service", "node", "session", "acl"]
    access: Literal["read", "write", "deny"]
    name: str | None = None
    prefix: str = ""

    def __post_init__(self) -> None:
        if self.name is not None and self.prefix:
            raise ValueError("a rule has a name or a prefix, not both")
        if self.resource in UNNAMED and (self.name or self.prefix):
            raise ValueError(f"a rule for {self.resource} has neither a name nor a prefix")
        if (self.resource, self.access) == ("secret", "write"):
            raise ValueError('a secret is written with the rule for its "key"')


class Permissions(Protocol):
    """What a token or a plugin may do. Resources and kinds of access are those of ACL rules."""

    def allows(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        """Whether the access is allowed, as in `allows("key", "app/port", "read")`.

        `name` is "" for a resource without names. A secret needs "read-secret" on "key".
        """
        ...

    def validate(self, resource: Resource, name: str | bytes, access: Access) -> None:
        """Raise `PermissionDenied` unless the access is allowed."""
        ...

    def hides_some(self, resource: Resource, prefix: bytes = b"") -> bool:
        """Whether reading is denied for some name with this prefix."""
        ...


class Result[T](msgspec.Struct, frozen=True):
    """The value of a read, with what the HTTP API sends as headers."""

    value: T
    index: int  # at least 1; any later change of the value has a higher one
    known_leader: bool = True
    last_contact_ms: int = 0  # the age of a stale or cached value; 0 while it is current
    filtered: Filtered = Filtered.NO  # whether ACLs have hidden part of the value


class Read[T]:
    """A read that has not run yet. Await it for its value, or `fetch` or `watch` it."""

    def __init__(self, run: Callable[[int, float], Awaitable[Result[T]]]) -> None:
        self._run = run

    def __await__(self) -> Generator[Any, None, T]:
        result = yield from self.fetch().__await__()
        return result.value

    async def fetch(self, *, index: int = 0, wait_s: float = WAIT_S) -> Result[T]:
        """Return the value with its index. With `index`, wait up to `wait_s` for a higher one."""
        return await self._run(index, wait_s)

    async def watch(self) -> AsyncGenerator[T]:
        """Yield the value now, and again whenever it differs. Quick changes may be merged.

        It retries while the servers are unavailable, and raises all other errors.
        """
        last: Result[T] | None = None
        failures = 0
        while True:
            try:
                # After an outage, start without an index: the state may have been replaced by an
                # older one.
                index = last.index if last and not failures else 0
                # Vary the wait, so that watches that began together do not all repeat together.
                result = await self.fetch(index=index, wait_s=WAIT_S * random.uniform(0.9, 1))
            except Unavailable:
                failures += 1
                await asyncio.sleep(retry_pause_s(failures, random.Random()))
                continue
            is_new = last is None or result.value != last.value
            last = result
            failures = 0
            if is_new:
                yield result.value


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A key with its value. Bytes of a key that are not UTF-8 are surrogates, as in file names."""

    key: str
    value: bytes = b""
    flags: int = 0
    session: str = ""  # the id of the session that has locked the key
    lock_index: int = 0
    create_index: int = 0
    modify_index: int = 0


class KeyOperation(msgspec.Struct, frozen=True):
    """One operation of a transaction, with the verbs of `/v1/txn`.

    `index` is the modify index that "cas", "delete-cas" and "check-index" expect.
    """

    verb: Literal[
        "set", "cas", "lock", "unlock", "get", "get-tree", "delete", "delete-cas", "delete-tree",
        "check-index", "check-session", "check-not-exists",
    ]  # fmt: skip
    key: str
    value: bytes = b""
    flags: int = 0
    index: int = 0
    session: str = ""


class SnapshotInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A verified snapshot: the log position of its state, and its uncompressed size."""

    index: int
    term: int
    state_bytes: int
    cluster_id: str = ""  # of the cluster that saved it
    origin: str = ""  # the id of the cluster that first created the data; a restore keeps it
    needed_keys: bytes = b""  # opaque; tells `Snapshots.keys_error` which keys its secrets need


class AgentCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """The certificate of a client agent, and what the agent needs to verify the servers; in PEM."""

    certificate: str
    authority: str  # the authority that has signed the certificate
    server_authorities: tuple[str, ...]  # the authorities in `ca_file` and `ca_path`
    verify_server_hostname: bool  # whether the agent must check the name in a server's certificate


class Configuration(msgspec.Struct, frozen=True, kw_only=True):
    """A merged configuration in one format, or a released file."""

    body: bytes
    release: int
    digest: str  # a hash of the file or of the values; the same for all formats
    has_secrets: bool = False  # whether the body reveals a secret
    repository: str = ""  # the repository from which the files come
    warning: str = ""  # for people: the text of the header `X-Registry-Warning`


class InstanceReport(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration that a service instance has, by its own report."""

    node: str
    instance: str
    service: str
    health: str
    profiles: tuple[str, ...]
    release: int
    digest: str  # "" if unknown or hidden
    served_release: int  # the release that the instance's next read gets
    is_canary: bool  # whether that release is a canary


class ReleaseFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The whole directory of a repository, with the options of `registry release apply`."""

    repository: str
    files: Mapping[str, bytes]  # the content for each relative path, such as "web/prod.yaml"
    #: Maps each unreadable file's path to its error. It stops the applications that need the file.
    unreadable: Mapping[str, str] = {}
    message: str = ""
    commit: str = ""
    commit_author: str = ""  # only for display; the plugin is the author of the release
    prune: bool = False  # remove the applications that the directory no longer has
    take_over: bool = False  # take applications from other repositories


#: What has become of a release for one application. See `ReleasedApplication`.
ReleaseState = Literal[
    "waiting", "running", "applied", "promoted", "untried", "failed", "unconfirmed", "aborted",
    "replaced",
]  # fmt: skip


class ReleasedApplication(msgspec.Struct, frozen=True):
    """An application that a release changes, with the state of its rollout.

    | `state` | the release |
    |---|---|
    | "waiting" | waits for approval |
    | "running" | is being tried on some instances, or waits for the rollout of a secret |
    | "applied", "promoted", "untried" | was given to all instances |
    | "failed", "unconfirmed", "aborted" | was taken back, and `reason` says why |
    | "replaced" | was overtaken by a later release before it had ended |
    """

    name: str
    release: int  # the release number; in the result of `plan`, 0 means the new release
    state: ReleaseState
    reason: str
    #: Whether these are files that wait for a harmed instance. Other changes pass them.
    is_held: bool = False


class StoppedApplication(msgspec.Struct, frozen=True):
    """An application that does not get the new release. The other applications still do."""

    name: str
    kind: Literal["broken", "invalid", "withdrawn", "empty"]  # "withdrawn" waits for `resume`
    reason: str  # for "broken", it has the path of the file and the line
    failed_release: int = 0  # the release that had the same files, if it went back by itself


class ReleaseResult(msgspec.Struct, frozen=True, kw_only=True):
    """What a release does, or would do."""

    number: int  # the release number; 0 from `plan`, or if no release was made
    has_changes: bool
    applications: Sequence[ReleasedApplication]
    stopped: Sequence[StoppedApplication]
    unclaimed: Sequence[str]  # applications that the directory no longer has; see `prune`
    changed_files: Sequence[str]
    warnings: Sequence[str]
    head: int = 0  # the release that has exactly this directory, new or earlier; 0 if none has
    hidden_values: Sequence[str] = ()  # "NAME in APP" for each change that an override hides
    rollout_warnings: Sequence[str] = ()  # those of `warnings` that are about `applications`


class BranchHead(msgspec.Struct, frozen=True, kw_only=True):
    """The newest commit of a branch that a plugin follows, and what `apply` made of it."""

    repository: str
    commit: str
    author: str = ""
    result: ReleaseResult | None = None
    refusal: str = ""  # without a `result`: why nothing of the commit was released
    #: Up to 200 commits since the previous head that have the same files. They share its result.
    alike: Sequence[str] = ()
    skipped: Sequence[str] = ()  # up to 200 commits since the previous head with other files
    siblings: Sequence[str] = ()  # the repositories in other folders of the same branch


class ReleaseDetails(msgspec.Struct, frozen=True, kw_only=True):
    """Where a release of one application came from, and which instances had trouble with it."""

    #: The commit whose files the release brings, or a rollback undoes; "" for a mere override.
    commit: str = ""
    commit_author: str = ""
    undoes: int = 0  # for a rollback: the release that was served before it
    #: The node and id of each instance that failed, left, or did not take the release.
    failing: Sequence[tuple[str, str]] = ()
    #: The release and name of each override or secret that is set or dropped in the same rollout.
    overrides: Sequence[tuple[int, str]] = ()
    source: str = ""  # the plugin and its message, if a plugin made the release without a commit
    is_resumed: bool = False  # whether `release resume` has made it, from files that were waiting
    #: What holds the application's files now, such as "a rollback by Ann"; "" without a hold.
    guarded_by: str = ""
    message: str = ""  # the reason that its author has given


class TimelineEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of `/v1/timeline`. If `count` changes were merged into it, it shows the last.

    An entry of the kind "release" has `release` and `application`. Its `action` is one of:

    - the release's new state for the application: waiting, running, applied, promoted, untried,
      failed, unconfirmed, aborted or replaced;
    - an event in its rollout: approved, step, held, paused or resumed;
    - an event of the whole release: made or purged. If the release concerns several applications,
      `application` is then empty.

    An entry of the kind "commit" says that the head of a followed branch is not served: it was
    refused, stopped (also by a hold), held until `resume`, overridden in part, or
    overtaken by files that were applied by hand. `name` has the commit and its author, and
    `application` may name the only application that it concerns.
    """

    id: str
    time_ms: int
    kind: TimelineKind
    action: str
    name: str = ""
    key: str = ""
    node: str = ""
    service: str = ""
    service_id: str = ""
    reason: str = ""
    output: str = ""
    previous: str = ""  # the former status of a check; "" if the check is new
    author: str = ""  # shown only with "read" on "acl"
    count: int = 1
    release: int = 0
    application: str = ""
    is_held: bool = False  # for a release: whether its files wait, so that no instance has got them


class TimelineEntries(msgspec.Struct, frozen=True):
    """A part of the timeline."""

    entries: Sequence[TimelineEntry]  # oldest first
    cursor: str  # pass it as `after` to read on; it also skips entries that were filtered out


class Keys(Protocol):
    """The key-value store."""

    def get(self, key: str) -> Read[Entry | None]: ...
    def list(self, prefix: str) -> Read[Sequence[Entry]]:
        """The entries with this prefix, in the order of their keys."""
        ...

    def keys(self, prefix: str, *, separator: str = "") -> Read[Sequence[str]]:
        """The keys with this prefix, each cut after the first `separator` that follows it."""
        ...

    async def put(self, key: str, value: bytes, *, flags: int = 0, cas: int | None = None) -> bool:
        """Write a value. Returns False if `cas` is not the key's modify index (0: no such key)."""
        ...

    async def delete(self, key: str, *, cas: int | None = None) -> bool:
        """Delete a key if it exists. Returns False if `cas` is not its modify index."""
        ...

    async def delete_tree(self, prefix: str) -> None: ...
    async def acquire(self, key: str, session: str, value: bytes = b"", *, flags: int = 0) -> bool:
        """Lock a key and write its value. Returns whether the session now holds the lock."""
        ...

    async def release(self, key: str, session: str, value: bytes = b"", *, flags: int = 0) -> bool:
        """Unlock a key and write its value. Returns whether the session held the lock."""
        ...

    async def transaction(self, operations: Sequence[KeyOperation]) -> Sequence[Entry]:
        """Run up to 128 operations atomically. Raises `TransactionFailed` if any of them fails.

        Returns the entries that were read or written. Only entries that were read have their value.
        """
        ...


class PluginStore(Protocol):
    """The plugin's own keys, which it shares with its instances on all agents of the datacenter.

    They are replicated and part of snapshots, but not in the key-value store. Entries have only
    `key`, `value` and `modify_index`. Beyond 1,024 keys or 1 MiB, `put` raises `CommandRefused`.
    """

    def get(self, key: str) -> Read[Entry | None]: ...
    def list(self, prefix: str = "") -> Read[Sequence[Entry]]:
        """The entries with this prefix, in the order of their keys."""
        ...

    async def put(self, key: str, value: bytes, *, cas: int | None = None) -> bool:
        """Write a value. Returns False if `cas` is not the key's modify index (0: no such key)."""
        ...

    async def delete(self, key: str, *, cas: int | None = None) -> bool:
        """Delete a key if it exists. Returns False if `cas` is not its modify index."""
        ...


class Catalog(Protocol):
    """The nodes and services of the datacenter. `Health.service` lists the instances of a service.

    Writes need "write" on the node, and on the service that they register. For a node that runs an
    agent, use `LocalServices` instead: the agent removes records that it does not know from its
    node.
    """

    def nodes(self, *, node_meta: Mapping[str, str] | None = None) -> Read[Sequence[Node]]: ...
    def services(self) -> Read[Mapping[str, Sequence[str]]]:
        """The names of the services, each with the tags of its instances."""
        ...

    def node_services(self, node: str) -> Read[Sequence[Service]]:
        """The instances on a node; empty if there is no such node."""
        ...

    async def register(
        self,
        node: Node,
        service: Service | None = None,
        checks: Sequence[Check] = (),
        *,
        skip_node_update: bool = False,
    ) -> None:
        """Add or replace these records, all or none. `skip_node_update` keeps an existing node.

        For example, a database that runs no agent:

            node = Node(node="db1", address="10.0.0.1")
            check = Check(name="up", service_id="db", status="passing")
            await api.catalog.register(node, Service(name="db", port=5432), [check])
        """
        ...

    async def deregister(self, node: str, *, service_id: str = "", check_id: str = "") -> None:
        """Remove the service if given, else the check if given, else the node."""
        ...


class Health(Protocol):
    """Instances and checks. Each needs "read" on its node and on its service."""

    def service(
        self,
        name: str,
        *,
        passing: bool = False,
        tags: Sequence[str] = (),
        node_meta: Mapping[str, str] | None = None,
    ) -> Read[Sequence[InstanceHealth]]:
        """The instances with all `tags`. Raises `PermissionDenied` without "read" on `name`."""
        ...

    def instances(self, *, shared: bool = False) -> Read[Sequence[InstanceHealth]]:
        """The instances of all services, by service name without regard to case.

        For cached reads, prefer this to reading each name in `catalog.services()`. A new service
        would have no view yet, so its read would fail in an outage. A view holds 8 MiB at most. On
        a client agent, it lags by some seconds while a large catalog keeps changing.

        `shared` returns the view's own rows instead of copies, so never change them. A route then
        gets the same list object until the view changes.
        """
        ...

    def node(self, name: str) -> Read[Sequence[Check]]:
        """The checks of a node and of its services."""
        ...

    def checks(self, status: Status | Literal["any"] = "any") -> Read[Sequence[Check]]: ...


class Drains(Protocol):
    """Drains keep instances out of discovery, whatever is registered.

    A write needs "write" on the target's service. If the target names no service, it needs "write"
    on the node, or for a zone on all nodes.
    """

    def get(self, target: Target) -> Read[Drain | None]: ...
    def list(self, service: str = "") -> Read[Sequence[Drain]]:
        """List the drains. With `service`, leave out the drains of other services."""
        ...

    async def put(self, drain: Drain, *, force: bool = False) -> None:
        """Set the drain of a target. A drain with a label never replaces an operator's drain.

        Without `force`, raises `CommandRefused` if a service would lose its last healthy instance.
        """
        ...

    async def delete(self, target: Target, *, label: str = "") -> None:
        """End the drain of a target. With a `label`, only if the drain has that label."""
        ...


class LocalServices(Protocol):
    """The services of this agent, which runs their checks and writes them to the catalog."""

    async def services(self) -> Sequence[Service]: ...
    async def service(self, service_id: str) -> Service | None:
        """Return one service, or None. Raises `PermissionDenied` if it may not be read."""
        ...

    async def register(self, definition: Mapping[str, Any]) -> None:
        """Add or replace a service with its checks, until it is deregistered or the agent stops.

        `definition` is the body of `/v1/agent/service/register`, such as
        `{"Name": "web", "Port": 80, "Check": {"CheckID": "web-alive", "TTL": "30s"}}`.
        On a server with access control, an alias check needs `using(token=…)` for its reads.
        """
        ...

    async def rerun_transforms(self, service_id: str) -> bool:
        """Run the transforms of a file's service again, on the definition as it was last read.

        The file stays the service's owner, and its checks keep their state. It needs "write" on the
        service. Returns False if no file owns the service. Raises `Rejected` if a transform fails
        or changes the id; the service then stays as it was.
        """
        ...

    async def deregister(self, service_id: str) -> bool:
        """Remove a service and its checks. Returns False if there is none.

        It also removes the service of a `ServiceSource`, until the source lists it again.
        """
        ...

    async def update_ttl(self, check_id: str, status: Status, output: str = "") -> None:
        """Report the status of a TTL check."""
        ...


class Leases(Protocol):
    """Instances without an agent, as in `/v1/lease`. Each call needs "write" on the service."""

    async def register(
        self,
        service: Service,
        *,
        ttl_s: float,
        remove_after_s: float = 60,
        status: Status = "passing",
        notes: str = "",
    ) -> None:
        """Add or replace an instance, which needs an address. If nothing differs, renew it.

        The instance's check has `status` and `notes`. After `ttl_s` without a renewal, the check
        turns critical, and `remove_after_s` later the instance is removed. `lease_check` finds
        that check in a result of `Health`.
        """
        ...

    async def renew(self, name: str, service_id: str) -> Lease | None:
        """Restart the TTL, on any agent. Returns None if the instance must register again."""
        ...

    async def get(self, name: str, service_id: str) -> Lease | None: ...
    async def deregister(self, name: str, service_id: str) -> bool:
        """Remove an instance. Returns False if there is none."""
        ...


class Sessions(Protocol):
    """Sessions, which hold locks. They need the permission "session" for the name of their node."""

    async def create(
        self,
        name: str = "",
        *,
        ttl_s: float = 0,
        lock_delay_s: float = 15,
        behavior: Literal["release", "delete"] = "release",
        checks: Sequence[str] = ("serfHealth",),
    ) -> Session:
        """Create a session on this node.

        The session ends when one of `checks` turns critical or is removed. With `ttl_s`, it also
        ends if it is not renewed in time. `lock_delay_s` is from 0 to 60.
        """
        ...

    async def renew(self, session_id: str) -> Session | None:
        """Restart the TTL. Returns None if the session has ended."""
        ...

    async def destroy(self, session_id: str) -> None: ...
    def get(self, session_id: str) -> Read[Session | None]: ...
    def list(self) -> Read[Sequence[Session]]: ...


class Snapshots(Protocol):
    """Snapshots of the replicated state, as `registry snapshot` saves and restores them."""

    def save(self) -> AsyncGenerator[bytes]:
        """Yield a new snapshot file in parts. Use `contextlib.aclosing` to stop early."""
        ...

    async def validate_room(self, directory: Path, size_bytes: int) -> None:
        """Call this before you write each part to a file, because a full disk stops a server.

        Raises `DiskFull` if the part could leave the agent's data directory less than 64 MiB, and
        `OSError`. The temporary files of `save` and `verify` keep the same reserve.
        """
        ...

    async def verify(self, path: Path, *, restore: bool = False) -> SnapshotInfo:
        """Check a file's checksums and decode every row, as a restore does. Changes nothing.

        With `restore`, also write the state to a store in a temporary directory, and read it back.
        Raises `Corrupt` if this version cannot restore the file, `StorageError` and `OSError`.
        """
        ...

    async def keys_error(self, snapshot: SnapshotInfo) -> str:
        """Check that the voters can decrypt a verified snapshot's secrets.

        Returns a message that names the missing keys, or "" if none are missing.
        """
        ...


class Certificates(Protocol):
    """The certificates of `auto_encrypt`. Raises `Rejected` unless the servers have `allow_tls`."""

    def authority(self) -> Read[str]:
        """The certificate of the authority in PEM form. It needs no permission."""
        ...

    async def issue(
        self,
        node: str,
        public_key: str,
        *,
        dns_names: Sequence[str] = (),
        addresses: Sequence[str] = (),
    ) -> AgentCertificate:
        """Issue a client agent's certificate, valid for 72 hours. Needs "write" on the node.

        `public_key` is an ECDSA key in PEM form. Raises `Rejected` if `dns_names` has a name that
        is reserved for servers.
        """
        ...


class Configurations(Protocol):
    """What the config server serves. Reads raise `NotFound` if an application or file is missing.

    Declare "read" on the keys `config/APP/`. If a configuration has secrets, also declare "read" on
    these secrets. `report` needs "write" on all services.
    """

    def get(
        self,
        app: str,
        profiles: Sequence[str] = (),
        *,
        instance: str = "",
        node: str = "",
        format: str = "json",
        file: str = "",
        masked: bool = False,
    ) -> Read[Configuration]:
        """The merged configuration, or one `file`, as `/v1/appconfig/APP` returns it.

        There are two further formats. "spring" is a JSON object with names such as `db.hosts[0]`.
        "spring-sources" has these values by file, as a list of `{path, document, position, profile,
        values}` in rising precedence. `position` is the place of the file's profile among the
        active profiles.

        Raises `InvalidInput` if the format cannot hold the values, or if a change of `file` would
        not count for these profiles. Reading does not record that the instance has the
        configuration: call `report` for that.
        """
        ...

    async def report(
        self,
        app: str,
        profiles: Sequence[str],
        *,
        instance: str,
        release: int,
        digest: str,
        follows_meta: str = "",
    ) -> None:
        """Report that an instance has fetched a configuration. Does nothing if `instance` is "".

        The agent sends the report in the background. It counts only if the token may write the
        instance's service. If that service has the metadata key `follows_meta`, rollouts assume
        that the instance reloads its configuration, and may use it as a canary.
        """
        ...

    def reports(self, app: str) -> Read[Sequence[InstanceReport]]:
        """The configuration that each instance of an application has reported.

        Each report needs "read" on its node and on its service.
        """
        ...


class Releases(Protocol):
    """Releases secrets, and the files of a repository as `registry release apply` does.

    Declare a rule for the keys of each application that the repository claims, before or after the
    release: `config/APP/`, or `config/team-` for the claim `team-*`. `plan` needs "read", and
    `apply` needs "write".

    Both raise `Rejected` if nothing can be released, as with a broken manifest. If the directory
    has an application of another repository, that is a `CommandRefused` of the kind "conflict".
    """

    def as_client(self, token: str) -> Releases:
        """Return a copy that has the permissions of `token`, and none of the plugin's own.

        As with `context.http`, the plugin needs to declare nothing, and "" is the anonymous token.
        """
        ...

    async def set_secrets(
        self, application: str, values: Mapping[str, str], *, version: str, profile: str = ""
    ) -> ReleasedApplication:
        """Release secrets, such as `{"db.password": "…"}`, with the application's rollout and
        approval. Other secrets stay. It needs "write" on the keys `config/APP/`, and does not wait.

        `version` names these values, and is shown in the release's message. If a stored release
        has this version for the profile, that release is returned and nothing changes, even if it
        was rolled back. So the call is safe to repeat, also from two servers at once.

        Raises `InvalidInput` if a value is empty, has over 32 KiB, or makes the configuration
        invalid, and if access control is off. Raises `SecretUnavailable` if the leader cannot
        encrypt, and `CommandRefused` if other releases keep coming in between.
        """
        ...

    def history(self, application: str) -> Read[Sequence[ReleasedApplication]]:
        """The stored releases that change an application, the newest first, each with its state.

        It needs "read" on the keys `config/APP/`. For a token without that, the list is empty.
        """
        ...

    async def plan(self, wanted: ReleaseFiles) -> ReleaseResult:
        """Return what `apply` would do. It changes nothing."""
        ...

    async def apply(self, wanted: ReleaseFiles) -> ReleaseResult:
        """Make a release, unless nothing would change. So it is safe to repeat.

        It does not wait for rollouts or approvals. `history` tells how they end.
        """
        ...

    async def record_head(self, head: BranchHead, *, followed: Sequence[str]) -> None:
        """Record a commit for `registry release wait -commit`. It is safe to repeat.

        It needs "write" on the key prefix `_commits/`. `followed` names all repositories that the
        plugin follows; its commits of any others are forgotten.
        """
        ...

    def details(self, application: str, release: int) -> Read[ReleaseDetails]:
        """The details of a release, which are empty if it is not stored. It does not block."""
        ...


class Timeline(Protocol):
    """The changes of the last week. Reading an entry needs "read" on each object that it names."""

    def read(
        self, *, after: str = "", kinds: Sequence[str] = (), limit: int = 100
    ) -> Read[TimelineEntries]:
        """Up to `limit` entries that follow `after`, a cursor or entry id. Without it, the newest.

        Cursors and ids are the same on all servers. So a leader task that keeps its cursor in
        `context.store` sees each entry at least once, even across elections.
        """
        ...

    async def add(self, service: str, text: str) -> None:
        """Add an entry of the kind "note", with up to 256 characters as its `reason`. It needs
        "write" on the service."""
        ...


class Api(Protocol):
    """The agent's API for one plugin, or for the client of one request."""

    @property
    def kv(self) -> Keys: ...
    @property
    def catalog(self) -> Catalog: ...
    @property
    def health(self) -> Health: ...
    @property
    def drains(self) -> Drains: ...
    @property
    def agent(self) -> LocalServices: ...
    @property
    def leases(self) -> Leases: ...
    @property
    def sessions(self) -> Sessions: ...
    @property
    def snapshots(self) -> Snapshots: ...
    @property
    def certificates(self) -> Certificates: ...
    @property
    def configurations(self) -> Configurations: ...
    @property
    def releases(self) -> Releases: ...
    @property
    def timeline(self) -> Timeline: ...
    def using(
        self,
        *,
        datacenter: str | None = None,
        consistency: Consistency | None = None,
        max_age_s: float | None = None,
        reason: str | None = None,
        token: str | None = None,
    ) -> Api:
        """Return a copy with other options. Change sinks and validators see the `reason` of writes.

        A stale or cached value that is older than `max_age_s` is read from the leader instead.
        Passing `consistency` clears a `max_age_s` that an earlier call has set.

        With `token`, the copy has no more permissions than that token.
        """
        ...

    async def permissions(self) -> Permissions:
        """Return the permissions that apply in the agent's datacenter, to filter your own data."""
        ...


class RelayedRequest(msgspec.Struct, frozen=True):
    """A request to the agent's HTTP API that a plugin makes on behalf of a client."""

    method: str
    path: str  # escaped, as on the wire
    query: Sequence[tuple[str, str]] = ()
    body: bytes | AsyncIterable[bytes] = b""
    #: The client's token. "" is the anonymous token, never the agent's default token.
    token: str = ""
    #: The client's IP address, for `allow_write_http_from`, the audit log and fair shares.
    client: str = ""
    #: Set this if the client is another agent, which has already applied its own `block_endpoints`,
    #: `allow_write_http_from` and filter of unprintable paths. This agent then skips these checks.
    is_from_agent: bool = False


class RelayedResponse(msgspec.Struct, frozen=True):
    """A complete response. A long body has several parts."""

    status: int
    headers: Mapping[str, str]  # names in lower case
    parts: Sequence[bytes] = ()

    @property
    def body(self) -> bytes:
        return b"".join(self.parts)

    def items(self) -> Iterator[Any]:
        """Yield the items of a JSON array. It decodes one at a time, so the caller can pause."""
        last = len(self.parts) - 1
        for at, part in enumerate(self.parts):
            # Each part begins with "[" or ",", and has whole items.
            inner = part.strip()[: -1 if at == last else None][1:]
            for raw in msgspec.json.decode(b"[%b]" % inner, type=list[msgspec.Raw]):
                yield msgspec.json.decode(raw)


class HttpRelay(Protocol):
    """`context.http`: passes the requests of clients to the agent's HTTP API, in process.

    A request has the permissions of its token, never those of the plugin. Limits, validators and
    the audit log apply as on the HTTP port. Errors arrive as responses, not as exceptions. The
    routes of plugins are not served. Cancelling a call is like closing a connection.

    The plugin must limit how many requests its clients make at once, and how many responses they
    leave unread. The agent gives the requests of one `client` a few milliseconds in each iteration
    of its event loop.
    """

    async def send(self, request: RelayedRequest) -> RelayedResponse:
        """Return the whole response."""
        ...

    def stream(
        self, request: RelayedRequest
    ) -> AbstractAsyncContextManager[tuple[RelayedResponse, AsyncIterator[bytes]]]:
        """Open a long response, such as a snapshot or a stream.

        The context manager gives the response without its body, and an iterator over the body. The
        iterator raises `PermissionDenied` if the token loses its permissions meanwhile.
        """
        ...
