"""Attacks on the authorizer of one server, through HTTP and through the server port."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest
import pytest_asyncio

from registry.calls.base import Call, with_token
from registry.calls.cluster import (
    AutopilotCall,
    FactsCall,
    OwnSpaceCall,
    RemoveCall,
    ReplicationHistoryCall,
    RestoreSpaceCall,
    TransferCall,
)
from registry.calls.credentials import KeysCall
from registry.calls.datacenters import FireCall, RelayCall
from registry.calls.dumps import DumpCall, StaleDumpCall
from registry.calls.log_engines import MigrateCall
from registry.calls.state import CommandCall, QueryCall
from registry.errors import PermissionDenied
from registry.features.queries.state import ExecuteQuery
from registry.hooks import KvValidator, KvWrite, hookimpl
from registry.http.endpoints import stream
from registry.server import long_reads
from registry.server.acl import authorizer
from registry.server.digests import calls as digests
from registry.server.secrets.calls import KeyReportCall, TryKeysCall
from registry.state.acl.declarations import any_token
from registry.state.acl.rechecked import Rechecked
from registry.state.base import Command, Query, ReadOptions, WriteOrigin
from registry.state.catalog.commands import Deregister, Register
from registry.state.kv import KvGet, KvPurge, KvSet
from registry.state.level import RaiseLevel
from registry.state.lock_commands import KvEndDelay, KvRelease
from registry.values.catalog import Service
from registry.values.encryption.gossip_keys import KeyOperation
from support.access.guarded import ACL, ROOT, Guarded, guarded_agent, rules
from support.timing.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")

NODE_ID = "11111111-2222-3333-4444-555555555555"
#: Everything but names that start with "Covert". The capital matters: topics are lower-case.
MOST = dict.fromkeys(("key", "node", "service", "session", "query"), ":write Covert:deny")

validated: list[KvWrite] = []


class Validating:
    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        return [KvValidator(name="all", prefix="validated/", validate=validated.extend)]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server() -> AsyncIterator[Guarded]:
    async with guarded_agent({"validating": Validating()}) as server:
        for node in ("open-node", "Covert-node"):
            for service in ("open-web", "Covert-db"):
                await server.register(node, service, ID=NODE_ID * (node == "Covert-node"))
            made = await server.ok("PUT session/create", body={"Node": node, "NodeChecks": []})
            await server.ok(f"PUT kv/{node}/lock?acquire={made['ID']}", body="text")
        for number in range(40):  # enough for a read to look at the clock
            await server.ok(f"PUT kv/Covert/{number}", body="text")
        yield server


async def test_a_type_without_a_declaration_does_not_import() -> None:
    for base, members in (
        (Command, {"apply": print}),
        (Query, {"run": print, "authorize": any_token}),
        (Query, {"run_as": print, "visible": print}),
        (Query, {"rows_as": print, "visible": print}),
        (Call, {"method": "new"}),
    ):
        with pytest.raises(TypeError, match="New must declare"):
            type(base)("New", (base,), members)


@pytest.mark.parametrize("is_long", [False, True])
async def test_lists_leave_out_hidden_names(
    server: Guarded, is_long: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_long:
        monkeypatch.setattr(long_reads, "FIRST_SLICE_S", -1.0)
    token = await server.token(**MOST)
    for path in (
        *("kv/?recurse", "kv/?keys&separator=/", "catalog/nodes", "catalog/services?cached"),
        *("catalog/service/open-web", "catalog/node/open-node", "health/state/any"),
        *("health/service/open-web?cached", "health/checks/open-web", "session/list"),
        *("internal/ui/nodes", "internal/ui/services"),
        *("internal/ui/services?filter=Service.Port==0", "timeline"),
        *("internal/ui/search?text=lock", "internal/ui/search-catalog?text=10.0"),
    ):
        assert "covert" in (await server.send(f"GET {path}")).text.lower(), path
        answer = await server.send(f"GET {path}", token)
        assert "open" in answer.text, path
        assert "covert" not in answer.text.lower(), path
        assert answer.headers.get("X-Cache") != "HIT"


async def test_counts_and_indexes_do_not_show_hidden_things(server: Guarded) -> None:
    token = await server.token(key="open:read", node="open:read", service="open:read")
    totals = await server.ok("GET internal/ui/summary", token)
    assert [totals[name] for name in ("Nodes", "Services", "Instances", "Keys")] == [1, 1, 1, 1]
    await server.register("later", "later")
    for path in (
        "kv/{}-n?keys",
        "kv/{}-n?recurse",
        "health/service/{}-db",
        "catalog/service/{}-db",
    ):
        answers = [await server.send(f"GET {path.format(name)}", token) for name in ("Covert", "x")]
        assert len({each.headers["X-Consul-Index"] for each in answers}) == 1, path


@pytest.mark.parametrize(
    "attack",
    [
        {"Service": {"Service": "mine", "ID": "covert-db"}},
        {"Service": {"Service": "covert-db", "ID": "other"}},
        {"Check": {"Name": "covert-db-check"}},
        {"Check": {"Name": "new", "ServiceID": "covert-db"}},
        {"Node": "covert-node"},
        {"Node": "mine", "ID": NODE_ID},
    ],
    ids=["service-id", "service-case", "check-id", "foreign-check", "node-case", "node-id"],
)
async def test_foreign_records_cannot_be_taken_over(
    server: Guarded, attack: dict[str, Any]
) -> None:
    body = {"Node": "open-node", "Address": "10.0.0.1", **attack}
    # The rules allow the spelling of the request, so only the stored spelling can deny it.
    token = await server.token(**{kind: f"{text} covert:write" for kind, text in MOST.items()})
    answer = await server.send("PUT catalog/register", token, body)
    assert answer.status_code == 403
    assert "Covert" not in f"{answer.text} {answer.headers}"


async def test_an_id_cannot_be_taken_over_between_check_and_apply(server: Guarded) -> None:
    await server.register("raced", "third")
    tokens = {name: await server.token(service=f"{name}:write") for name in ("first", "second")}
    async with server.rpc() as rpc:
        sent = [
            CommandCall(
                command=Register(
                    node="raced", skip_node_update=True, service=Service(id="x", name=name)
                )
            ).send(with_token(rpc, token))
            for name, token in tokens.items()
        ]
        first, second = await asyncio.gather(*sent, return_exceptions=True)
    assert first is True
    assert isinstance(second, PermissionDenied)


async def test_the_server_port_needs_a_token_too(server: Guarded) -> None:
    own_id = server.agent.node.node_id
    async with server.rpc() as rpc:
        for hop in (0, 1):
            for call in (
                CommandCall(hop=hop, command=KvSet(key=b"a")),
                QueryCall(hop=hop, query=KvGet(key=b"a"), options=ReadOptions(mode="stale")),
                DumpCall(hop),
                StaleDumpCall(),
                RemoveCall(hop, own_id, comes_back=True),
                TransferCall(hop),
                MigrateCall(hop, "raft"),
                AutopilotCall(hop),
                ReplicationHistoryCall(hop),
                digests.CompareCall(hop),
                digests.ReportCall(),
                digests.DigestCall(""),
                digests.ResultsCall(),
                KeyReportCall(hop),
                KeyReportCall(hop, []),
                TryKeysCall([]),
                RestoreSpaceCall(1),
                OwnSpaceCall(1),
                KeysCall(KeyOperation.LIST),
                FireCall("deploy", b""),
                RelayCall("dc2", "raft.peers", b"", repeatable=True),
            ):
                with pytest.raises(PermissionDenied):
                    await call.send(rpc)
        assert (await FactsCall().send(rpc)).configuration == []


async def test_no_token_can_propose_internal_commands(server: Guarded) -> None:
    forged = Rechecked(command=Deregister(node="a"), writes=("node:a",))
    async with server.rpc() as rpc:
        for command in (KvPurge(), KvRelease(), KvEndDelay(session=""), RaiseLevel(to=4), forged):
            with pytest.raises(PermissionDenied):
                await CommandCall(hop=1, command=command).send(with_token(rpc, ROOT))


async def test_validators_see_only_allowed_writes_with_the_true_accessor(server: Guarded) -> None:
    issued = await server.issue(rules(key="validated/:write"))
    assert (await server.send("PUT kv/validated/denied", "")).status_code == 403
    command = KvSet(key=b"validated/a", origin=WriteOrigin(accessor="forged"))
    async with server.rpc() as rpc:
        await CommandCall(hop=1, command=command).send(with_token(rpc, issued.secret))
    assert [each.origin and each.origin.accessor for each in validated] == [issued.accessor]


async def test_a_captured_token_never_leaves_the_server(server: Guarded) -> None:
    token = await server.token(**MOST)
    body = {"Name": "captured", "Token": token, "Service": {"Service": "open-web"}}
    await server.ok("POST query", body=body)
    async with server.rpc() as rpc:
        call = QueryCall(query=ExecuteQuery(name="captured"), options=ReadOptions())
        found = (await call.send(rpc)).value
    assert [each.node.node for each in found.instances] == ["open-node"]
    assert token not in repr(found)


@pytest.mark.parametrize("end", ["token", "policy", "expiry"])
async def test_a_blocking_read_ends_with_its_permission(
    server: Guarded, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    issued = await server.issue(rules(key=":read"), ExpirationTTL="60s")
    (lock,) = await server.ok("GET kv/open-node/lock")
    session = lock["Session"]
    watch = f"GET kv/open-node/lock?index={lock['ModifyIndex']}"
    if end == "expiry":
        monkeypatch.setattr(authorizer, "time", SimpleNamespace(time=lambda: time.time() + 59.7))
    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        read = group.create_task(server.send(watch, issued.secret))
        if end != "expiry":
            await until(lambda: server.ok(f"GET internal/ui/lock-waits?session={session}"))
            await server.ok(
                f"DELETE acl/{end}/{issued.accessor if end == 'token' else issued.policy}"
            )
    assert read.result().status_code == 403


async def test_a_stream_follows_the_permissions_of_its_token(server: Guarded) -> None:
    issued = await server.issue(rules(**MOST))
    topics = ["services", "nodes", "checks", "sessions", "locks", "key:Covert/1", "prefix:"]
    seen: dict[str, list[str]] = {ROOT: [], issued.secret: []}

    async def follow(token: str) -> None:
        asked = {"topic": topics, "token": token}
        async with server.agent.http.stream("GET", "/v1/stream", params=asked) as answer:
            async for line in answer.aiter_lines():
                if line.startswith("data:"):
                    data = json.loads(line[5:])
                    seen[token].append(str({**data, "Topic": ""}).lower())

    async def arrival(text: str) -> None:
        async def has_arrived() -> bool:
            return all(text in "".join(lines) for lines in seen.values())

        await until(has_arrived)

    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        of_root, _ = [group.create_task(follow(token)) for token in seen]
        await arrival("open-node/lock")
        await server.register("Covert-new", "Covert-new")
        await server.ok("PUT kv/mark-1")
        await arrival("mark-1")
        await server.ok("PUT catalog/deregister", body={"Node": "Covert-new"})
        await server.ok("DELETE kv/Covert/1")
        await server.ok("PUT kv/mark-2")
        await arrival("mark-2")
        assert "covert" not in "".join(seen[issued.secret])
        wider = {"Name": "wider", "Rules": rules(key=":read")}
        await server.ok(f"PUT acl/policy/{issued.policy}", body=wider)
        await arrival("covert/2")
        of_root.cancel()
        await server.ok(f"DELETE acl/token/{issued.accessor}")
    assert "acl not found" in seen[issued.secret][-1]


async def test_streams_share_no_read_between_tokens(
    server: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Without pauses, both streams are blocked again before the write arrives.
    monkeypatch.setattr(stream, "MERGED_S", 0)
    monkeypatch.setattr(stream, "PAUSE_FACTOR", 0)
    tokens = [ROOT, await server.token(**MOST)]
    seen: dict[str, list[str]] = {token: [] for token in tokens}

    async def follow(token: str) -> None:
        asked = {"topic": "service:open-web", "token": token, "index": "now"}
        async with server.agent.http.stream("GET", "/v1/stream", params=asked) as answer:
            async for line in answer.aiter_lines():
                seen[token].append(line)
                if "open-node" in line:
                    return

    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        for token in tokens:
            group.create_task(follow(token))
        await until(lambda: all(seen.values()))
        await server.register("open-node", "open-web", NodeMeta={"changed": "yes"})
    assert ["Covert-node" in "".join(seen[token]) for token in tokens] == [True, False]


async def test_a_restored_snapshot_brings_its_own_tokens(server: Guarded) -> None:
    http = server.agent.http
    as_root = {"token": ROOT}
    saved = await http.get("/v1/snapshot", params=as_root)
    later = await server.token(key=":read")
    await server.ok("GET kv/Covert/2", later)
    assert (await http.put("/v1/snapshot", params=as_root, content=saved.content)).is_success
    assert (await server.send("GET kv/Covert/2", later)).text == "ACL not found"


async def test_the_list_policy_covers_searches_and_streams() -> None:
    async with guarded_agent(acl={**ACL, "enable_key_list_policy": True}) as server:
        await server.ok("PUT kv/a")
        reads = await server.token(key=":read")
        for path in ("kv/?keys", "kv/?recurse", "internal/ui/search?text=a", "stream?topic=names:"):
            assert (await server.send(f"GET {path}", reads)).status_code == 403, path
        assert await server.ok("GET kv/?keys", await server.token(key=":list")) == ["a"]


async def test_a_token_in_use_ends_at_once() -> None:
    async with guarded_agent() as server:
        for line in ("PUT kv/a", "GET kv/a"):
            issued = await server.issue(rules(key=":write"))
            for _ in range(2):
                await server.ok(line, issued.secret)
            await server.ok(f"DELETE acl/token/{issued.accessor}")
            assert (await server.send(line, issued.secret)).text == "ACL not found"
