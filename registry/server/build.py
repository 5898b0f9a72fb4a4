"""Assembles a server from its parts."""

from __future__ import annotations

import random
from functools import partial

from registry.raft.shell.driver import RaftDriver
from registry.server.access.gate import Gate
from registry.server.acl.duties import AclDuties
from registry.server.acl.secondary import SecondaryAcl
from registry.server.host import CallTable, Host, ReplicatedState
from registry.server.login.logins import Logins
from registry.server.rpc.calls import AuthorityCall, CertificateCall
from registry.server.rpc.network import ServerNetwork
from registry.server.server import Server
from registry.server.settings import ServerSettings
from registry.state.cluster import cluster_identity
from registry.state.machine import StateMachine
from registry.storage.store import Store


def build_server(
    settings: ServerSettings,
    store: Store,
    machine: StateMachine,
    host: Host,
    *,
    calls: CallTable | None = None,
    rng: random.Random | None = None,
) -> Server:
    """Return a server that has bound its port and is ready for `run`.

    `machine` has the state in `store`. Raises `ConfigError` if the port is in use, and
    `StorageError` if the store belongs to another server.
    """
    network = ServerNetwork(settings.network, host.recorder)
    driver = RaftDriver(
        server_id=settings.facts.node_id,
        store=store,
        machine=machine,
        transport=network.transport,
        settings=settings.raft,
        snapshot_directory=settings.snapshot_directory,
        rng=rng,
        reuses_id=settings.reuses_id,
        born_at=settings.born_at,
        open_log=host.open_log,
        recorder=host.recorder,
    )
    driver.configurations.subscribe(host.on_configuration)
    network.enter_cluster(cluster_identity(machine.reader).id)
    network.bind()
    acl, gate = settings.acl, None
    if acl is not None:
        gate = Gate(
            machine,
            datacenter=settings.facts.datacenter,
            default_policy=acl.default_policy,
            key_list_policy=acl.key_list_policy,
        )
        if host.observer is not None:
            gate.observe_with(host.observer)
    server = Server(settings, machine, driver, network, host, gate)
    server.reads.has_own_checks = host.has_own_checks
    if acl is not None and gate is not None:
        server.logins = Logins(server, host.plugins.login_types)
        if acl.primary != settings.facts.datacenter:
            server.secondary = SecondaryAcl(server, gate, acl)
            server.secondary.replication_token = host.replication_token
        server.duties.acl = AclDuties(server, gate, acl)
    if calls:
        state = ReplicatedState(machine, server.reads.admit, server.propose)
        server.on_certificate = partial(calls[CertificateCall], state)
        server.on_authority = partial(calls[AuthorityCall], state)
    return server
