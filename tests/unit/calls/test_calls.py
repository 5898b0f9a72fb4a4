"""The calls of agents as bytes. Agents of other versions must understand them."""

import asyncio
import io
import tempfile
from typing import Any
from unittest.mock import AsyncMock

import pytest

from registry.calls.base import Call, encode
from registry.calls.cluster import (
    AutopilotCall,
    FactsCall,
    PeersCall,
    ReadyCall,
    RemoveCall,
    TransferCall,
)
from registry.calls.credentials import KeysCall
from registry.calls.datacenters import DatacentersCall, FireCall, RelayCall
from registry.calls.dumps import DUMP_CLOSE, DumpCall, DumpOpened
from registry.calls.state import CommandCall, QueryCall
from registry.errors import ConnectionLost, RemoteProtocolError
from registry.server.datacenters import RemoteBackend
from registry.state.base import ReadOptions
from registry.state.kv import KvGet, KvSet
from registry.values.encryption.gossip_keys import KeyOperation

COMMAND = b"\xc4\x1d\x83\xa4type\xa6kv-set\xa3key\xc4\x01k\xa5value\xc4\x01v"
QUERY = b"\xc4\x14\x82\xa4type\xa6kv-get\xa3key\xc4\x01k"
KV_SET = KvSet(key=b"k", value=b"v")
KV_GET = KvGet(key=b"k")


class Recorder:
    """Implements `CallTarget`. It records the message and never answers."""

    method = ""
    body = b""

    async def call(self, method: str, body: bytes) -> bytes:
        self.method = method
        self.body = body
        raise ConnectionLost("x", "recorded")


@pytest.mark.parametrize(
    ("call", "method", "body"),
    [
        (CommandCall(command=KV_SET), "write", b"\x92\x00" + COMMAND),
        (CommandCall(hop=1, command=KV_SET), "write", b"\x92\x01" + COMMAND),
        (
            QueryCall(query=KV_GET, options=ReadOptions(mode="stale")),
            "read",
            b"\x93\x00" + QUERY + b"\x82\xa4mode\xa5stale\xabtakes_pages\xc3",
        ),
        (FactsCall(), "facts", b"\x91\xc2"),
        (RemoveCall(1, "s1", True), "remove-server", b"\x93\x01\xa2s1\xc3"),
        (TransferCall(server_id="s1"), "transfer-leader", b"\x92\x00\xa2s1"),
        (AutopilotCall(1), "autopilot", b"\x92\x01\xc2"),
        (ReadyCall(server_id="s1"), "ready", b"\x92\x00\xa2s1"),
        (PeersCall(), "raft.peers", b"\xc2"),
        (PeersCall(confirmed=True), "raft.peers", b"\xc3"),
        (
            RelayCall("dc2", "read", b"x", True, 5),
            "relay",
            b"\x95\xa3dc2\xa4read\xc4\x01x\xc3\x05",
        ),
        (DatacentersCall(), "datacenters", b""),
        (FireCall("e", b"p"), "fire", b"\x92\xa1e\xc4\x01p"),
        (
            KeysCall(KeyOperation.INSTALL, b"k", 3),
            "gossip-keys",
            b"\x93\xa7install\xc4\x01k\x03",
        ),
        (DumpCall(1), "dump-open", b"\x91\x01"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_calls_on_the_wire(call: Call[Any], method: str, body: bytes) -> None:
    recorder = Recorder()
    with pytest.raises(ConnectionLost):
        await call.send(recorder)
    assert (recorder.method, recorder.body) == (method, body)


def test_a_call_that_has_got_its_first_field_is_understood_without_it() -> None:
    assert FactsCall.from_body(b"") == FactsCall()  # from an agent of 0.11.0
    with pytest.raises(RemoteProtocolError):
        FireCall.from_body(b"")


@pytest.mark.parametrize(
    ("call", "repeatable", "waits_ms"),
    [
        (FactsCall(), True, 0),
        (RemoveCall(server_id="s1"), False, 0),
        (TransferCall(), False, 0),
        (FireCall("e", b"p"), False, 0),
        (DumpCall(), True, 600_000),
        (CommandCall(command=KV_SET), False, 0),
        (QueryCall(query=KV_GET, options=ReadOptions()), True, 0),
        (
            QueryCall(
                query=KV_GET, options=ReadOptions(min_index=1, wait_ms=5000, takes_pages=True)
            ),
            True,
            35_000,
        ),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Call) else "",
)
async def test_a_relay_knows_the_limits_of_a_call(
    call: Call[Any], repeatable: bool, waits_ms: int
) -> None:
    relayed: list[RelayCall] = []

    async def relay(call: RelayCall) -> bytes:
        relayed.append(call)
        raise ConnectionLost("x", "recorded")

    with pytest.raises(ConnectionLost):
        await RemoteBackend("dc2", relay).ask(call)
    (sent,) = relayed
    assert (sent.datacenter, sent.relayed, sent.repeatable, sent.waits_ms) == (
        "dc2",
        call.method,
        repeatable,
        waits_ms,
    )


@pytest.mark.parametrize(("body", "confirmed"), [(b"\xc2", False), (b"\xc3", True)])
def test_the_body_of_a_call_for_peers(body: bytes, confirmed: bool) -> None:
    assert PeersCall.from_body(body) == PeersCall(confirmed)


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (RemoveCall, b"\x90"),
        (RemoveCall, b"\x91\x00"),
        (TransferCall, b"\x90"),
        (TransferCall, b"\x91\x00"),
        (AutopilotCall, b"\x90"),
        (DumpCall, b"\x90"),
    ],
)
def test_calls_without_all_fields_are_refused(kind: type[Call[Any]], body: bytes) -> None:
    with pytest.raises(RemoteProtocolError, match=f"not a {kind.__name__}: .*at least length"):
        kind.from_body(body)


async def test_the_file_of_a_dump_is_closed_if_the_last_call_is_cancelled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    file = io.BytesIO()
    target = AsyncMock()
    monkeypatch.setattr(tempfile, "SpooledTemporaryFile", lambda size: file)
    opened = encode(DumpOpened(1, 1, 1))
    target.call.side_effect = [opened, b"piece", b"", asyncio.CancelledError]
    with pytest.raises(asyncio.CancelledError):
        await DumpCall().send(target)
    assert target.call.call_args.args[0] == DUMP_CLOSE
    assert file.closed
