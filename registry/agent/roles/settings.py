"""The settings of a server, from the agent's configuration and plugins."""

from pathlib import Path

from registry.agent.autopilot import configured_autopilot
from registry.agent.gossip.consul_servers import CONSUL_SERVERS
from registry.agent.local.anti_entropy import node_registration
from registry.calls.base import WITH_TOKEN
from registry.calls.credentials import CertificateCall
from registry.config.values import AgentConfig, SecretsConfig
from registry.plugins import Plugins
from registry.raft.shell.settings import RaftSettings
from registry.rpc.pool import RpcPoolSettings
from registry.rpc.security import RpcSecurity
from registry.rpc.settings import RpcServerSettings
from registry.rpc.stream import ConnectionLimits
from registry.server.acl.settings import AclSettings
from registry.server.cluster.reconcile import LocalServerFacts
from registry.server.peers.network import NetworkSettings
from registry.server.secrets.keeper import SecretSettings
from registry.server.secrets.memory_key import in_memory
from registry.server.settings import ServerSettings
from registry.state.level import announced_level
from registry.storage.birth_time import born_at
from registry.values.text.durations import MILLISECOND, SECOND

#: Election timeout with `-dev`. It does not delay the start, because a single server leads at once.
#: Consul uses 52 ms, but a dev agent can move its log to an external engine, whose calls and lease
#: need more time.
DEV_ELECTION_TIMEOUT_MS = 1000


def server_settings(
    config: AgentConfig,
    node_id: str,
    data_dir: Path | None,
    security: RpcSecurity,
    plugins: Plugins,
) -> ServerSettings:
    node = node_registration(config, node_id)
    facts = LocalServerFacts(
        node_id=node_id,
        node_name=config.node_name,
        address=config.advertise_addr,
        datacenter=config.datacenter,
        server_port=config.ports.server,
        tagged_addresses=node.tagged_addresses or {},
        node_meta=node.node_meta or {},
        feature_level=announced_level(),
    )
    return ServerSettings(
        facts=facts,
        foreign_servers=CONSUL_SERVERS,
        network=network_settings(config, node_id, security),
        raft=raft_settings(config),
        acl=_acl_settings(config, data_dir, plugins) if config.acl.enabled else None,
        data_dir=Path(config.data_dir) if data_dir else None,
        snapshot_directory=data_dir / "raft" / "snapshots" if data_dir else None,
        store_directory=data_dir / "store" if data_dir else None,
        reuses_id=bool(config.node_id),
        born_at=born_at(data_dir / "store") if data_dir else 0,
        is_dev=config.dev_mode,
        release_dir=Path(config.release_dir) if config.release_dir else None,
        reads_ignored_files=config.is_personal,
        open_secrets=in_memory() if config.is_personal and not config.acl.enabled else None,
        hold_timeout_s=config.performance.rpc_hold_timeout_ns / SECOND,
        autopilot=configured_autopilot(config),
        kv_versions=config.kv_versions,
        bootstrap_expect=0 if config.bootstrap else config.bootstrap_expect,
        bootstrap=config.bootstrap or config.dev_mode,
        first_engine=config.first_engine,
        cluster_name=config.log_engine_name,
    )


def secret_settings(config: AgentConfig, plugins: Plugins) -> SecretSettings:
    given = config.secrets
    if config.is_personal and given == SecretsConfig():
        return in_memory()
    return SecretSettings(plugins.key_services(), given.key_service, given.key_file)


def _acl_settings(config: AgentConfig, data_dir: Path | None, plugins: Plugins) -> AclSettings:
    acl = config.acl
    ttl_s = min(acl.token_ttl_ns, acl.policy_ttl_ns) / SECOND
    return AclSettings(
        primary=config.primary_datacenter,
        default_policy=acl.default_policy,
        key_list_policy=acl.enable_key_list_policy,
        secrets=secret_settings(config, plugins),
        master_secret=acl.tokens.initial_management,
        data_dir=data_dir,
        replicates_tokens=acl.enable_token_replication,
        down_policy=acl.down_policy,
        ttl_s=ttl_s,
        ttl_with_roles_s=min(ttl_s, acl.role_ttl_ns / SECOND),
    )


def network_settings(
    config: AgentConfig, node_id: str, security: RpcSecurity | None = None
) -> NetworkSettings:
    """Return the addresses of a server's RPC listener, and its limits."""
    call_bytes = config.limits.value_room.call_bytes
    applicant_methods = (
        (CertificateCall.method, WITH_TOKEN) if config.auto_encrypt.allow_tls else ()
    )
    return NetworkSettings(
        datacenter=config.datacenter,
        node_name=config.node_name,
        server_id=node_id,
        bind_host=config.bind_addr,
        port=config.ports.server,
        advertise_host=config.advertise_addr,
        rpc=RpcServerSettings(
            handshake_timeout_s=config.limits.rpc_handshake_timeout_ns / SECOND,
            connections_per_address_max=config.limits.rpc_max_conns_per_client,
            limits=ConnectionLimits(request_bytes_max=call_bytes),
            unfinished_bytes_max=max(RpcServerSettings().unfinished_bytes_max, 8 * call_bytes),
            security=security,
            applicant_methods=applicant_methods,
        ),
        pool=RpcPoolSettings(security=security),
    )


def raft_settings(config: AgentConfig) -> RaftSettings:
    """Return the timing of consensus, and when its log is compacted."""
    settings = RaftSettings.scaled(config.performance.raft_multiplier)
    entry_bytes = config.limits.value_room.entry_bytes
    return RaftSettings(
        entry_bytes_max=entry_bytes,
        # Room for two of the largest commands, which `CallBudget` admits at once, plus small
        # commands.
        proposal_bytes_max=max(settings.proposal_bytes_max, 3 * entry_bytes),
        election_timeout_ms=(
            DEV_ELECTION_TIMEOUT_MS if config.dev_mode else settings.election_timeout_ms
        ),
        compaction_threshold_entries=config.raft_snapshot_threshold,
        compaction_interval_ms=config.raft_snapshot_interval_ns // MILLISECOND,
        trailing_entries=config.raft_trailing_logs,
    )
