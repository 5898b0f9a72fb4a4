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

from typing import TYPE_CHECKING

from registry.acl.filtered_results import Filtered
from registry.plugin_api.api import Api
from registry.plugin_api.cluster import AgentCertificate, Certificates, SnapshotInfo, Snapshots
from registry.plugin_api.keys import Entry, KeyOperation, Keys, PluginStore, Sessions
from registry.plugin_api.permissions import Permissions, Rule
from registry.plugin_api.reads import WAIT_S, Consistency, Read, Result
from registry.plugin_api.relay import HttpRelay, RelayedRequest, RelayedResponse
from registry.plugin_api.releases import (
    BranchHead,
    Configuration,
    Configurations,
    InstanceReport,
    ReleasedApplication,
    ReleaseDetails,
    ReleaseFiles,
    ReleaseResult,
    Releases,
    ReleaseState,
    StoppedApplication,
)
from registry.plugin_api.services import Catalog, Drains, Health, Leases, LocalServices, Status
from registry.plugin_api.timeline import Timeline, TimelineEntries, TimelineEntry
from registry.redaction import redact_url
from registry.runtime.backoff import Backoff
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
from registry.values.text.file_text import file_text

# Few plugins use these names, so they must not slow down every start.
if TYPE_CHECKING:
    from registry.runtime.disk_tree import read_directory, repository_name
    from registry.runtime.file_tree import EntryKind, FileTree, TreeEntry, TreePath
    from registry.runtime.network_defaults import load_certificate, set_peer_rules
    from registry.runtime.tasks import task_group
    from registry.values.health.traffic import locality_of
    from registry.values.sizes.bounded_dict import BoundedDict
else:
    __getattr__ = lazy_names(
        __name__,
        {
            "registry.runtime.disk_tree": ["read_directory", "repository_name"],
            "registry.runtime.file_tree": ["FileTree", "TreeEntry", "EntryKind", "TreePath"],
            "registry.runtime.network_defaults": ["load_certificate", "set_peer_rules"],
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
    "file_text",
    "format_address",
    "has_lapsed",
    "is_leased",
    "lease_check",
    "load_certificate",
    "locality_of",
    "metadata_error",
    "parse_duration",
    "read_directory",
    "redact_url",
    "repository_name",
    "set_peer_rules",
    "task_group",
]
