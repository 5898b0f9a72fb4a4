"""Asks the other servers before a manual recovery, when this server has no network of its own."""

import asyncio
import logging
from pathlib import Path

from registry.agent.encryption.rules import security_rules
from registry.agent.gossip.pool_settings import lan_settings
from registry.config.values import AgentConfig
from registry.membership.shell.files import open_keyring
from registry.rpc.pool import Pool, RpcPoolSettings
from registry.rpc.security import RpcSecurity
from registry.rpc.stream import Hello
from registry.server.cluster.needless_recovery import call_off_if_needless
from registry.server.cluster.recovery import cluster_to_recover
from registry.server.corruption import closed_on_error
from registry.state.cluster import cluster_identity
from registry.state.level import announced_level
from registry.storage.store import Store
from registry.values.telemetry.recorder import NullRecorder

logger = logging.getLogger("registry.server.recovery")


async def check_recovery(config: AgentConfig, node_id: str, store: Store, data_dir: Path) -> None:
    """Call off a needless recovery. Call it before the server is built, which does the recovery."""
    with closed_on_error(store):
        if (old := cluster_to_recover(data_dir / "raft", store, node_id)) is not None:
            pool = _pool(config, node_id, data_dir)
            pool.cluster = cluster_identity(store).id
            await call_off_if_needless(data_dir / "raft", old, pool)


def _pool(config: AgentConfig, node_id: str, data_dir: Path) -> Pool:
    keyring = open_keyring(lan_settings(config, node_id, data_dir, NullRecorder()), logger)
    security = RpcSecurity(
        security_rules(config),
        lan_keys=lambda: keyring.keys if keyring else (),
        wan_keys=tuple,
        keys_loaded=asyncio.Event(),
    )
    security.keys_loaded.set()
    hello = Hello(
        datacenter=config.datacenter,
        node=config.node_name,
        server_id=node_id,
        feature_level=announced_level(),
    )
    return Pool(hello, RpcPoolSettings(security=security))
