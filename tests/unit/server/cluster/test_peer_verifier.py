"""The leader checks gossip claims about servers before it accepts them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from unittest.mock import AsyncMock

import pytest

from registry.calls.cluster import PeersAnswer
from registry.raft.membership import AddLearner, ChangeAddress, Remove
from registry.raft.messages import Configuration, Peer, VotingRole
from registry.raft.shell.reports import FollowerView
from registry.rpc.server import RpcServer
from registry.rpc.stream import Hello
from registry.server.cluster.peer_verifier import LEARNERS_MAX, PeerVerifier
from registry.values.telemetry.recorder import NullRecorder
from support.timing.waiting import until

LEADER = Hello("dc1", "a", "id-a", "127.0.0.1:1")
SILENT = "127.0.0.1:1"


@dataclass
class Consensus:
    configuration: Configuration = field(default_factory=Configuration)
    seen: dict[str, FollowerView] = field(default_factory=dict)
    cluster_id: str = "ours"

    def followers(self) -> dict[str, FollowerView]:
        return self.seen


def make(consensus: Consensus | None = None, connected_address: str = "") -> PeerVerifier:
    ask = AsyncMock(return_value=PeersAnswer("id-b", "", is_blank=True, peers=(), candidates=()))
    return PeerVerifier(LEADER, consensus or Consensus(), lambda server_id: connected_address, ask)


@asynccontextmanager
async def asking(consensus: Consensus | None = None) -> AsyncIterator[PeerVerifier]:
    verifier = make(consensus)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(verifier.run())
        await asyncio.sleep(0)
        yield verifier
        running.cancel()


@asynccontextmanager
async def server(server_id: str) -> AsyncIterator[str]:
    """The address of a running server with this id."""
    answering = RpcServer(
        Hello("dc1", "b", server_id), NullRecorder(), hello_error=lambda hello: ""
    )
    port = answering.bind("127.0.0.1", 0)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(answering.run())
        yield f"127.0.0.1:{port}"
        running.cancel()


async def test_a_new_server_is_accepted_after_it_has_answered() -> None:
    async with server("id-b") as address, asking() as verifier, asyncio.timeout(5):
        found = asyncio.Event()
        verifier.confirmed.subscribe(lambda _: found.set())
        change = AddLearner(id="id-b", address=address, based_on=1)
        assert verifier.change_error(change) == "it has not answered yet"
        await found.wait()
        assert verifier.change_error(change) is None
        assert verifier.change_error(AddLearner(id="id-b", address=SILENT, based_on=1))


def test_a_new_address_is_accepted_when_raft_is_connected_there() -> None:
    change = ChangeAddress(id="id-b", address="10.0.0.2:8300", based_on=1)
    assert make(connected_address="10.0.0.2:8300").change_error(change) is None
    assert (
        make(connected_address="10.0.0.1:8300").change_error(change)
        == "raft is not connected there"
    )
    assert make().change_error(change) == "raft is not connected there"


async def test_an_address_where_another_server_answers_is_refused() -> None:
    """A real server does not wait behind thousands of addresses that do not answer."""
    async with server("id-b") as address, asking() as verifier, asyncio.timeout(5):
        found = asyncio.Event()
        verifier.confirmed.subscribe(lambda _: found.set())
        wrong = AddLearner(id="id-c", address=address, based_on=1)
        for number in range(2000):
            nobody = f"127.0.0.1:{1 + number % 9}"
            verifier.change_error(AddLearner(id=f"{number}", address=nobody, based_on=1))
        assert verifier.change_error(wrong)
        verifier.change_error(AddLearner(id="id-b", address=address, based_on=1))
        await found.wait()
        assert verifier.change_error(wrong)


def test_the_number_of_learners_is_limited() -> None:
    learners = [Peer(f"{n}", f"10.0.0.1:{n}", VotingRole.LEARNER) for n in range(LEARNERS_MAX)]
    verifier = make(Consensus(Configuration(tuple(learners), 1)))
    change = AddLearner(id="id-b", address=SILENT, based_on=1)
    assert verifier.change_error(change) == "there are 16 learners already"


@pytest.mark.parametrize(
    ("view", "expected"),
    [
        pytest.param(None, None, id="not-followed"),
        pytest.param(FollowerView(0, 0, 0, True), None, id="never-heard"),
        pytest.param(FollowerView(9, 1, 5000, True), None, id="silent"),
        pytest.param(FollowerView(9, 1, 0, True), "it still answers", id="answers"),
    ],
)
def test_a_server_is_removed_only_when_it_stops_answering(
    view: FollowerView | None, expected: str | None
) -> None:
    seen = {"id-b": view} if view else {}
    verifier = make(Consensus(seen=seen))
    assert verifier.change_error(Remove(id="id-b", based_on=1)) == expected


async def test_the_log_says_why_a_server_is_kept_out(caplog: pytest.LogCaptureFixture) -> None:
    async with server("id-b") as address, asking() as verifier:
        verifier.change_error(AddLearner(id="id-c", address=address, based_on=1))
        await until(lambda: "kept out, because another server answers" in caplog.text)


@pytest.mark.parametrize(("cluster_id", "is_kept_out"), [("theirs", True), ("ours", False)])
async def test_a_server_with_the_data_of_another_cluster_is_kept_out(
    cluster_id: str, is_kept_out: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async with server("id-b") as address, asking() as verifier:
        peers = (Peer("id-b", address, VotingRole.VOTER),)
        answer = PeersAnswer("id-b", cluster_id, is_blank=False, peers=peers, candidates=())
        verifier.ask = AsyncMock(return_value=answer)
        change = AddLearner(id="id-b", address=address, based_on=1)
        refusal = "has the data of another cluster"
        await until(lambda: not verifier.change_error(change) or refusal in caplog.text)
        assert bool(verifier.change_error(change)) == is_kept_out
