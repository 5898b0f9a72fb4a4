"""What an agent may do without a token, and what other callers may not."""

import asyncio
import time
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from registry.acl.permissions import NO_PERMISSIONS
from registry.api_objects.diagnostics import BlockedRecord, Cause
from registry.calls.syncs import (
    STOPS_START,
    AgentProof,
    BlockedRecordsCall,
    OwnRecords,
    OwnRecordsCall,
    StartObstaclesCall,
    SyncReportCall,
)
from registry.errors import Rejected, TooLarge
from registry.membership.agent_tags import OUTDATED_TAG, PROOF_TAG, proof_tag
from registry.server.cluster.agent_syncs import AgentSyncs
from registry.server.host import ReplicatedState
from registry.state.acl.setup import SetUpAcl
from registry.state.catalog.commands import FailCheck, Register
from registry.testing.consensus import InstantBackend
from registry.values.catalog import Check, Service
from registry.values.members import Member

OWN = AgentProof("n1", "secret of n1")


def check(check_id: str, service_id: str = "") -> Check:
    return Check(
        check_id=check_id, service_id=service_id, service_name=service_id, status="passing"
    )


@pytest.fixture
async def syncs() -> AgentSyncs:
    backend = InstantBackend()
    for name in ("web", "consul"):
        checks = (check("serfHealth"), check(name, name))
        service = Service(name=name)
        await backend.write(Register(node="n1", address="10.0.0.1", service=service, checks=checks))
    state = ReplicatedState(backend.machine, AsyncMock(), backend.write, Mock())
    syncs = AgentSyncs(Mock(), state, Mock())
    for name in ("n1", "N1", "n2"):
        tags = {"id": "", PROOF_TAG: proof_tag(f"secret of {name}")}
        syncs.member_changed(Member(name, "10.0.0.1", 8301, tags))
    return syncs


@pytest.mark.parametrize("secret", ["", "secret of n2", proof_tag(OWN.secret)])
async def test_only_its_agent_speaks_for_a_node(syncs: AgentSyncs, secret: str) -> None:
    with pytest.raises(Rejected):
        await syncs.report(SyncReportCall(proof=AgentProof("n1", secret)))
    with pytest.raises(Rejected):
        await syncs.own_records(OwnRecordsCall(proof=AgentProof("n1", secret)))


async def test_a_report_is_about_the_own_node_and_bounded(syncs: AgentSyncs) -> None:
    record = BlockedRecord("n2", "service", "web", "web", "denied", "")
    call = BlockedRecordsCall()
    await syncs.report(SyncReportCall(proof=OWN, blocked=(record,)))
    with pytest.raises(TooLarge):
        await syncs.report(SyncReportCall(proof=OWN, blocked=(record,) * 33))
    found = await syncs.blocked_records(call)
    assert [each.node for each in found] == ["n1"]
    assert call.visible(NO_PERMISSIONS, found) == []


async def test_a_new_leader_waits_for_the_report_of_obstacles(syncs: AgentSyncs) -> None:
    record = BlockedRecord("n1", "file", "web.json:1", "", "rejected", f"is bad{STOPS_START}")
    found, *_ = await asyncio.gather(
        syncs.start_obstacles(StartObstaclesCall(node="n1")),
        syncs.report(SyncReportCall(proof=AgentProof("n2", "secret of n2"))),
        syncs.report(SyncReportCall(proof=OWN, blocked=(record,))),
    )
    assert found == [record]
    assert await syncs.start_obstacles(StartObstaclesCall(node="n2")) == []


async def test_an_agent_learns_only_the_ids_of_its_node(syncs: AgentSyncs) -> None:
    await syncs.state.propose(FailCheck(node="n1", check=Check(check_id="ours", type="ttl")))
    found = await syncs.own_records(OwnRecordsCall(proof=OWN))
    assert found == OwnRecords({"ours": ""})
    namesake = AgentProof("N1", "secret of N1")
    assert await syncs.own_records(OwnRecordsCall(proof=namesake)) == OwnRecords()


async def test_a_live_agent_without_reports_is_listed(
    syncs: AgentSyncs, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Mock(return_value=time.monotonic())
    monkeypatch.setattr("registry.server.cluster.agent_syncs.time", Mock(monotonic=clock))

    async def listed_after(seconds: float, service: str = "") -> list[str]:
        clock.return_value += seconds
        if not service:
            return syncs.silent_agents()
        return [it.node for it in await syncs.blocked_records(BlockedRecordsCall(service=service))]

    syncs.member_changed(Member("of-1.0", "10.0.0.1", 8301, {}))
    syncs.member_changed(Member("n2", "10.0.0.1", 8301, {PROOF_TAG: "x", OUTDATED_TAG: "1"}))
    assert await listed_after(0) == []
    assert await listed_after(11) == ["n2"]
    assert await listed_after(80, "web") == ["n1"]
    await syncs.report(SyncReportCall(proof=OWN))
    assert await listed_after(0) == ["N1", "n2"]
    monkeypatch.setattr(syncs.consensus, "term", 2)
    assert await listed_after(0) == []


@pytest.mark.parametrize("event", ["restart", "lost connection", "new leader"])
async def test_an_earlier_report_is_no_good_news(
    syncs: AgentSyncs, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    clock = Mock(return_value=time.monotonic())
    monkeypatch.setattr("registry.server.cluster.agent_syncs.time", Mock(monotonic=clock))
    epoch = await syncs.report(SyncReportCall(proof=OWN))
    if event == "new leader":
        monkeypatch.setattr(syncs.consensus, "term", 2)
    elif event == "lost connection":
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await syncs.report(SyncReportCall(proof=OWN, synced=epoch))
    for start in "ab":
        if event == "restart":
            syncs.member_changed(Member("n1", "10.0.0.1", 8301, {PROOF_TAG: start}))
        assert not await syncs.blocked_records(BlockedRecordsCall(service="web"))
        clock.return_value += 8
    assert await syncs.blocked_records(BlockedRecordsCall(service="web"))


async def test_an_agent_that_cannot_report_is_named(syncs: AgentSyncs) -> None:
    syncs.member_changed(Member("of-1.0", "10.0.0.1", 8301, {"role": "node"}))
    [record] = await syncs.blocked_records(BlockedRecordsCall())
    assert (record.node, record.cause) == ("of-1.0", "unchecked")


async def test_a_sync_counts_although_a_drain_has_changed_since(syncs: AgentSyncs) -> None:
    epoch = await syncs.report(SyncReportCall(proof=OWN))
    call = SyncReportCall(proof=OWN, synced=replace(epoch, adjusted_index=7))
    assert await syncs.report(call) == epoch
    assert "n1" not in syncs.unsynced_agents()


@pytest.mark.parametrize("cause", ["unknown-token", "denied"])
async def test_an_agent_with_an_unknown_token_syncs_when_tokens_change(
    syncs: AgentSyncs, cause: Cause
) -> None:
    call = SyncReportCall(proof=OWN, blocked=(BlockedRecord("", "node", "n1", "", cause, ""),))
    epoch = await syncs.report(call)
    await syncs.state.propose(SetUpAcl())
    assert (await syncs.report(call)).needs_sync_after(epoch) == (cause == "unknown-token")
