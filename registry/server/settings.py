"""The settings of a server."""

from pathlib import Path

import msgspec

from registry.membership.merge_rules import ForeignServers
from registry.raft.shell.settings import RaftSettings
from registry.server.acl.settings import AclSettings
from registry.server.cluster.autopilot import DEFAULT_SETTINGS
from registry.server.cluster.former_servers import FormerServers
from registry.server.cluster.reconcile import LocalServerFacts
from registry.server.peers.network import NetworkSettings
from registry.server.secrets.keeper import SecretSettings
from registry.state.operator import AutopilotSettings
from registry.values.kv_versions import KvVersions


class ServerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a server, apart from its store. Times in seconds."""

    facts: LocalServerFacts
    foreign_servers: ForeignServers
    network: NetworkSettings
    raft: RaftSettings = msgspec.field(default_factory=RaftSettings)
    #: The settings of access control; None if it is off.
    acl: AclSettings | None = None
    #: Where snapshots for peers are written; None: they stay in memory.
    snapshot_directory: Path | None = None
    #: Where the store has its files; None if nothing is stored.
    store_directory: Path | None = None
    #: The configured `data_dir`, or None if nothing is stored. Our files may be in a subdirectory.
    data_dir: Path | None = None
    #: Whether the server id was configured, and when the data directory was created. They show
    #: whether this server may have forgotten its votes; see `registry.raft.shell.startup`.
    reuses_id: bool = False
    born_at: int = 0
    #: Whether `peers.json` was applied at this start, which may have lost entries.
    is_recovered: bool = False
    former_servers: FormerServers = FormerServers()
    is_dev: bool = False
    #: A directory that is served as it is edited, and whether with the files that git ignores.
    release_dir: Path | None = None
    reads_ignored_files: bool = False
    #: Set if the server keeps secrets although access control is off. Any caller may read them.
    open_secrets: SecretSettings | None = None
    hold_timeout_s: float = 7.0
    #: Used until an operator sets other values for the whole cluster.
    autopilot: AutopilotSettings = DEFAULT_SETTINGS
    #: How old versions of keys are kept. The leader writes its setting into the log.
    kv_versions: KvVersions = msgspec.field(default_factory=KvVersions)
    #: How many servers create a new cluster together; 0: wait until a cluster adds this server.
    bootstrap_expect: int = 0
    #: Whether this server creates a new cluster alone.
    bootstrap: bool = False
    #: The log engine for a new cluster; "" is Raft. Ignored if another configured engine already
    #: holds this cluster's log.
    first_engine: str = ""
    #: The cluster's name in a log engine. If "", the datacenter's name is used.
    cluster_name: str = ""
