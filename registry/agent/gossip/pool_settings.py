"""Settings of the gossip pools, from the agent's configuration (gossip.md, sections 12 and 14)."""

import base64
import ipaddress
from collections.abc import Sequence
from pathlib import Path

import msgspec

from registry import REVISION
from registry.agent import identity
from registry.agent.gossip.consul_servers import CONSUL_SERVERS
from registry.config.values import AgentConfig, Gossip
from registry.membership.agent_tags import AgentTags
from registry.membership.merge_rules import LanRules, wan_merge_error
from registry.membership.serf.config import SerfConfig
from registry.membership.settings import Network, PoolSettings
from registry.membership.swim.config import LAN_SWIM, WAN_SWIM, SwimConfig
from registry.state.level import announced_level
from registry.values.telemetry.recorder import Recorder
from registry.values.text.durations import MILLISECOND


def lan_settings(
    config: AgentConfig, node_id: str, data_dir: Path | None, meter: Recorder
) -> PoolSettings:
    """Return settings for the pool of all agents in the datacenter."""
    return PoolSettings(
        name=config.node_name,
        tags=agent_tags(config, node_id).to_tags(),
        bind=(config.serf_lan or config.bind_addr, config.ports.serf_lan),
        advertise=(config.advertise_addr, config.ports.serf_lan),
        swim=_swim(config, config.gossip_lan, LAN_SWIM),
        serf=_serf(config, config.reconnect_timeout_ns),
        rules=LanRules(
            name=config.node_name,
            node_id=node_id,
            datacenter=config.datacenter,
            same_id_remedy=_same_id_remedy(config, data_dir),
        ),
        foreign_servers=CONSUL_SERVERS,
        keys=_keys(config),
        keyring_file=_file(config, data_dir, "local.keyring"),
        snapshot_file=data_dir / "serf" / "local.snapshot" if data_dir else None,
        allowed_networks=_networks(config.serf_lan_allowed_cidrs),
        meter=meter,
        label="lan",
    )


def wan_settings(
    config: AgentConfig, node_id: str, data_dir: Path | None, meter: Recorder
) -> PoolSettings:
    """Return settings for the pool of the servers in all datacenters."""
    return PoolSettings(
        name=f"{config.node_name}.{config.datacenter}",
        tags=agent_tags(config, node_id).to_tags(wan=True),
        bind=(config.serf_wan or config.bind_addr, config.ports.serf_wan),
        advertise=(config.advertise_addr_wan or config.advertise_addr, config.ports.serf_wan),
        swim=_swim(config, config.gossip_wan, WAN_SWIM),
        serf=_serf(config, config.reconnect_timeout_wan_ns),
        rules=wan_merge_error,
        foreign_servers=CONSUL_SERVERS,
        keys=_keys(config),
        keyring_file=_file(config, data_dir, "remote.keyring"),
        snapshot_file=data_dir / "serf" / "remote.snapshot" if data_dir else None,
        allowed_networks=_networks(config.serf_wan_allowed_cidrs),
        meter=meter,
        label="wan",
    )


def agent_tags(config: AgentConfig, node_id: str) -> AgentTags:
    """Return the tags that gossip publishes about this agent."""
    return AgentTags(
        node_id=node_id,
        datacenter=config.datacenter,
        build=config.reported_version,
        revision=REVISION,
        protocol=config.protocol,
        acls=int(config.acl.enabled),
        reconnect_timeout_ns=config.advertise_reconnect_timeout_ns,
        is_server=config.server,
        rpc_port=config.ports.server,
        raft_protocol=config.raft_protocol,
        wan_join_port=max(0, config.ports.serf_wan),
        bootstrap=config.bootstrap or config.dev_mode,
        expect=config.bootstrap_expect,
        use_tls=bool(config.tls.internal_rpc.cert_file),
        feature_level=announced_level(),
    )


def _same_id_remedy(config: AgentConfig, data_dir: Path | None) -> str:
    """Return advice for two agents with the same node id. We cannot tell which agent copied it."""
    if config.node_id or data_dir is None:
        return "; give each agent its own node_id"
    path = data_dir if config.server else data_dir / identity.FILE_NAME
    return f"; if one machine is a copy of the other, stop the copy's agent and delete {path} there"


def _swim(config: AgentConfig, gossip: Gossip, base: SwimConfig) -> SwimConfig:
    return msgspec.structs.replace(
        base,
        probe_interval_ms=gossip.probe_interval_ns // MILLISECOND,
        probe_timeout_ms=gossip.probe_timeout_ns // MILLISECOND,
        gossip_interval_ms=gossip.gossip_interval_ns // MILLISECOND,
        gossip_nodes=gossip.gossip_nodes,
        suspicion_mult=gossip.suspicion_mult,
        retransmit_mult=gossip.retransmit_mult,
        verifies_incoming=config.encrypt_verify_incoming,
        encrypts_outgoing=config.encrypt_verify_outgoing,
    )


def _serf(config: AgentConfig, reconnect_timeout_ns: int) -> SerfConfig:
    return SerfConfig(
        reconnect_timeout_ms=reconnect_timeout_ns // MILLISECOND,
        rejoins_after_leave=config.rejoin_after_leave,
    )


def _keys(config: AgentConfig) -> tuple[bytes, ...]:
    return (base64.b64decode(config.encrypt),) if config.encrypt else ()


def _file(config: AgentConfig, data_dir: Path | None, name: str) -> Path | None:
    return data_dir / "serf" / name if data_dir and not config.disable_keyring_file else None


def _networks(texts: Sequence[str]) -> tuple[Network, ...] | None:
    return tuple(ipaddress.ip_network(text, strict=False) for text in texts) or None
