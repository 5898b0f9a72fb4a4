"""What a raised limit for KV values lets into the log, and what it does not."""

import pytest

from registry.errors import TooLarge
from registry.raft.shell.settings import RaftSettings
from registry.state import txn
from registry.state.backup.restore import StageChunk
from registry.state.base import WriteOrigin
from registry.state.kv import KvSet
from registry.state.txn import KvOperation, Txn
from registry.values.sizes.value_room import LARGEST
from support.agents.servers import cluster_of

RAISED = RaftSettings(election_timeout_ms=300, entry_bytes_max=LARGEST.entry_bytes)
LARGE = bytes(3 << 20)


async def test_only_values_get_the_room() -> None:
    async with cluster_of(1, raft=RAISED) as cluster:
        server = (await cluster.leader()).server
        assert await server.write(KvSet(key=b"a", value=LARGE)) is True
        with pytest.raises(TooLarge, match=r"over the limit of 1114112$"):
            await server.write(StageChunk(number=0, data=LARGE))


@pytest.mark.parametrize("is_dry_run", [False, True])
async def test_a_log_engine_keeps_its_limit(is_dry_run: bool) -> None:
    async with cluster_of(1, raft=RAISED, engine="one") as cluster:
        server = (await cluster.leader()).server
        origin = WriteOrigin(is_dry_run=is_dry_run)
        with pytest.raises(TooLarge, match="the log engine one holds no more"):
            await server.write(KvSet(key=b"a", value=LARGE, origin=origin))
        assert await server.write(KvSet(key=b"a", value=b"small")) is True


async def test_a_transaction_cannot_multiply_a_value_without_end() -> None:
    async with cluster_of(1, raft=RAISED) as cluster:
        server = (await cluster.leader()).server
        await server.write(KvSet(key=b"a", value=LARGE))
        gets = (KvOperation(verb="get", key=b"a"),) * 100
        outcome = await server.write(Txn(operations=gets))
    what = "the values exceed 144 MiB; get fewer keys at a time"
    assert outcome.errors == (txn.TxnError(48, what),)
