"""A caller without a token cannot make a server spend much on a call, also on the server port."""

from unittest.mock import AsyncMock, Mock

import pytest

from registry.calls.base import encode
from registry.calls.state import WRITE, CommandCall, QueryCall, WriteCall
from registry.calls.syncs import BlockedRecordsCall
from registry.errors import Rejected, RemoteProtocolError
from registry.features.appconfig.serve.instance_lookup import WatchInstances
from registry.features.appconfig.serve.sources_query import ReadSources
from registry.features.queries.definitions import PreparedQuery, ServiceQuery
from registry.features.queries.state import CreateQuery
from registry.server.cluster.agent_syncs import AgentSyncs
from registry.state.base import Command, Query, ReadOptions
from registry.state.catalog.commands import Register
from registry.state.txn import CheckOperation, Txn
from registry.values.catalog import Check, Service
from support.access.guarded import Guarded
from support.agents.state import Replica
from support.timing.work import work_meter


@pytest.mark.parametrize(
    "query",
    [
        ReadSources(app="a" * 1000, profiles=("a",) * 15_000),
        ReadSources(app="a" * 30_000, profiles=("a",) * 32),
        WatchInstances(buckets=(1,) * 20_000),
    ],
    ids=["profiles", "app", "buckets"],
)
async def test_a_query_beyond_its_bounds_is_refused(agent: Guarded, query: Query) -> None:
    async with agent.rpc() as server:
        with pytest.raises(RemoteProtocolError, match="not a valid query: the length of"):
            await QueryCall(query=query, options=ReadOptions()).send(server)


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (Txn(operations=(CheckOperation(verb="get", check=Check()),) * 128), "only reads"),
        (CreateQuery(query=PreparedQuery(service=ServiceQuery(service="a"))), "bound to a session"),
    ],
    ids=["gets", "unnamed query"],
)
async def test_a_write_that_needs_no_permission_is_refused(
    agent: Guarded, command: Command, error: str
) -> None:
    async with agent.rpc() as server:
        with pytest.raises(Rejected, match=error):
            await CommandCall(command=command).send(server)


async def test_a_list_of_external_checks_keeps_no_hidden_instances(agent: Guarded) -> None:
    check = {"Name": "c", "Definition": {"TCP": "127.0.0.1:1", "Interval": "10s"}}
    await agent.ok("PUT catalog/register", body={"Node": "n", "Address": "::1", "Check": check})
    web = {"Service": "web", "Tags": ["x" * 10_000]}
    for batch in range(20):
        instances = (web | {"ID": f"{batch}-{at}"} for at in range(40))
        writes = [{"Service": {"Verb": "set", "Node": "n", "Service": it}} for it in instances]
        await agent.ok("PUT txn", body=writes)
    assert await agent.ok("GET internal/ui/external-checks?service=web")
    with work_meter() as meter, meter.measure() as work:
        assert await agent.ok("GET internal/ui/external-checks?service=web", "") == []
    assert work.peak_bytes < 4 << 20


async def test_a_list_of_silent_agents_reads_only_their_instances() -> None:
    replica = Replica()
    web = Service(id="web", name="Web")
    replica.apply_all([Register(node=f"N{at}", address="::1", service=web) for at in range(500)])
    syncs = AgentSyncs(Mock(), Mock(machine=replica.machine, read_barrier=AsyncMock()), Mock())
    vars(syncs)["silent_agents"] = lambda: ["N7", "other"]
    call = BlockedRecordsCall(service="WEB")
    await syncs.blocked_records(call)  # the first call builds decoders
    with work_meter() as meter, meter.measure() as work:
        found = await syncs.blocked_records(call)
    assert [(each.node, each.service) for each in found] == [("N7", "Web")]
    assert work.calls < 500


async def test_a_call_gets_no_memory_for_lists_that_it_only_announces(agent: Guarded) -> None:
    body = encode(WriteCall(0, b"\xdc\xff\xff" * 2000))
    async with agent.rpc() as server:
        with work_meter() as meter, meter.measure() as work, pytest.raises(RemoteProtocolError):
            await server.call(WRITE, body)
    assert work.peak_bytes < 4 << 20
