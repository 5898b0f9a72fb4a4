"""Answers the calls of `registry.server.rpc.calls` on one server: a function for each type.

`Server.ask` chooses the server. A function for a `LeaderCall` raises `NotLeader` if this server
does not lead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec

from registry.acl.filtering import Filtered
from registry.errors import NoPath, NotLeader, PermissionDenied, Rejected, Unavailable
from registry.raft.membership import ChangeRejected, Remove
from registry.raft.messages import VotingRole
from registry.server import readiness
from registry.server.access import usage_calls
from registry.server.autopilot import AutopilotReport, min_quorum
from registry.server.bootstrap import ANSWER_TIMEOUT_S, PeersAnswer, peers_answer
from registry.server.rpc import calls
from registry.state.access.prepared import without_token
from registry.state.backup.dump import StateDump
from registry.state.base import ReadOptions
from registry.state.prepared import Execution, RunQuery, resolve
from registry.tasks import import_in_thread
from registry.values.acl import AclReplicationStatus, Token
from registry.values.gossip_keys import PoolKeys
from registry.values.prepared_query import PreparedQuery

if TYPE_CHECKING:
    from registry.server.server import Server


async def facts(server: Server, call: calls.FactsCall) -> calls.ServerFacts:
    driver, names = server.driver, server.server_names()
    configuration = driver.configuration
    return calls.ServerFacts(
        leader_address=server.address_of(driver.leader_id),
        peer_addresses=[server.address_of(each.id) for each in configuration.servers],
        configuration_index=configuration.servers_index,
        configuration=[
            {
                "ID": each.id,
                "Node": names.get(each.id, "(unknown)"),
                "Address": each.address,
                "Leader": each.id == driver.leader_id,
                "ProtocolVersion": "3",
                "Voter": each.role is VotingRole.VOTER,
            }
            for each in configuration.servers
        ],
        log=server.log_status(),
        autopilot=server.settings.autopilot,
        default_min_quorum=min_quorum(0, configuration, server.known_servers()),
    )


async def remove_server(server: Server, call: calls.RemoveCall) -> None:
    driver = server.driver
    while True:
        index = driver.configuration.index
        try:
            await driver.change_configuration(Remove(id=call.server_id, based_on=index))
        except ChangeRejected:
            if driver.configuration.index == index:
                raise
            # Another change came in between, which does not forbid this one.
        else:
            if call.comes_back:
                server.duties.reconciler.request_pass()
            return


async def transfer_leader(server: Server, call: calls.TransferCall) -> None:
    await server.driver.transfer(call.server_id or None)


async def migration_step(
    server: Server, call: calls.MigrateCall | calls.SealCall | calls.MovedCall
) -> calls.MigrationReport | None:
    module = await import_in_thread("registry.server.migration")  # few clusters need it
    migrations = server.migrations = server.migrations or module.Migrations(server)
    return await migrations.answer(call)


async def autopilot_health(server: Server, call: calls.AutopilotCall) -> AutopilotReport:
    driver = server.driver
    if not driver.is_leader:
        raise NotLeader(driver.leader_id)
    found = await readiness.ask_voters(server) if call.with_readiness else {}
    return msgspec.structs.replace(
        server.duties.autopilot.report(),
        readiness=found,
        term=driver.term,
        commit_index=driver.commit_index,
        log=server.log_status(),
    )


async def open_dump(server: Server, call: calls.DumpCall) -> StateDump:
    await server.reads.admit(ReadOptions())
    machine = server.machine
    snapshot = machine.snapshot()
    return StateDump(machine.index, server.driver.term, machine.dump(snapshot), snapshot.close)


async def peers(server: Server, call: calls.PeersCall) -> PeersAnswer:
    driver = server.driver
    leads = call.confirmed and await _confirm_leadership(server)
    return peers_answer(
        driver,
        server.known_servers(),
        node=server.settings.facts.node_name,
        run_id=server.bootstrap.run_id,
        founders=server.bootstrap.founders,
        term=driver.term,
        position=driver.commit_position if leads else driver.durable_position,
        leads=leads,
        engine=server.bootstrap.engine,
    )


async def _confirm_leadership(server: Server) -> bool:
    if not server.driver.is_leader:
        return False
    try:
        async with asyncio.timeout(ANSWER_TIMEOUT_S / 2):
            await server.driver.read_barrier(consistent=True)
    except (Unavailable, TimeoutError):
        return False
    return True


async def login(server: Server, call: calls.LoginCall) -> Token:
    if server.logins is None:
        raise Rejected("ACL support disabled")
    return await server.logins.login(call)


async def is_leaving(server: Server, call: calls.LeavingCall) -> bool:
    return server.is_leaving and call.server_id == server.driver.server_id


async def relay(server: Server, call: calls.RelayCall) -> bytes:
    # The other side sees this server's certificate, so only calls that check a token may pass.
    if call.relayed.startswith("raft"):
        raise PermissionDenied
    return await server.datacenters.relay(call)


async def fail_over(server: Server, call: calls.FailoverCall) -> Execution:
    await server.reads.admit(ReadOptions())
    query = resolve(server.machine.reader, call.query.name, call.query.segment)
    there = server.datacenters.path(call.datacenter)
    if not isinstance(query, PreparedQuery) or there is None:
        raise NoPath
    failover = query.service.failover
    others = [each.name for each in await server.datacenters.known()][1:]
    named = map(str.lower, failover.named_datacenters())
    if call.datacenter not in (*others[: failover.nearest_n], *named):
        raise PermissionDenied
    run = RunQuery(query=without_token(query), connect=call.query.connect)
    options = ReadOptions(datacenter=call.datacenter, mode=call.mode)
    result = await there.read(run, options, query.token)
    found: Execution = result.value
    return msgspec.structs.replace(found, is_filtered=result.filtered is Filtered.YES)


async def bootstrap_acl(server: Server, call: calls.AclBootstrapCall) -> Token:
    if server.duties.acl is None:
        raise Rejected("ACL support disabled")
    return await server.duties.acl.bootstrap(call)


async def acl_replication(server: Server, call: calls.AclReplicationCall) -> AclReplicationStatus:
    if not server.driver.is_leader:
        raise NotLeader(server.driver.leader_id)
    return server.secondary.replication.status if server.secondary else AclReplicationStatus()


async def fire(server: Server, call: calls.FireCall) -> None:
    server.pool.fire(call.name, call.payload)


async def change_keys(server: Server, call: calls.KeysCall) -> list[PoolKeys]:
    return await server.pool.change_keys(call)


async def cluster_health(server: Server, call: calls.HealthCall) -> calls.ClusterHealth:
    if not server.driver.is_leader:
        raise NotLeader(server.driver.leader_id)
    report = server.duties.autopilot.report()
    return calls.ClusterHealth(report.healthy, report.failure_tolerance)


async def issue_certificate(server: Server, call: calls.CertificateCall) -> calls.IssuedCertificate:
    if server.on_certificate is None:
        raise Rejected(calls.NO_ISSUER)
    return await server.on_certificate(call)


async def authority_certificate(server: Server, call: calls.AuthorityCall) -> str:
    if server.on_authority is None:
        raise Rejected(calls.NO_ISSUER)
    return await server.on_authority(call)


#: The function that answers each type of call.
ANSWERS: Final[Mapping[type[calls.Call[Any]], Callable[[Server, Any], Awaitable[Any]]]] = {
    calls.FactsCall: facts,
    calls.RemoveCall: remove_server,
    calls.TransferCall: transfer_leader,
    calls.MigrateCall: migration_step,
    calls.SealCall: migration_step,
    calls.MovedCall: migration_step,
    calls.AutopilotCall: autopilot_health,
    calls.HealthCall: cluster_health,
    calls.ReadinessCall: readiness.own_readiness,
    calls.AclBootstrapCall: bootstrap_acl,
    calls.AclReplicationCall: acl_replication,
    calls.DumpCall: open_dump,
    calls.LoginCall: login,
    calls.PeersCall: peers,
    calls.RelayCall: relay,
    calls.LeavingCall: is_leaving,
    calls.FailoverCall: fail_over,
    calls.DatacentersCall: lambda server, call: server.datacenters.known(),
    usage_calls.UsageCall: usage_calls.own_usage,
    usage_calls.GatherUsageCall: usage_calls.gather_usage,
    usage_calls.ReportUsageCall: usage_calls.acknowledge,
    calls.FireCall: fire,
    calls.CertificateCall: issue_certificate,
    calls.AuthorityCall: authority_certificate,
    calls.KeysCall: change_keys,
}
