"""The endpoints of versions, on a real agent with access control."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import AsyncIterator, Sequence
from typing import Any

import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import parse_rules
from registry.errors import Rejected, WaitedTooLong
from registry.features.kv.versions import rollback
from registry.features.kv.versions.recording import PIECE
from registry.features.kv.versions.restoring import RestoreKeys
from registry.hooks import KvValidator, KvWrite, WriteRefused, hookimpl
from registry.state.txn import KvOperation
from support.access.guarded import Guarded, guarded_agent
from support.agents.state import newest_replica

FILTERED = "X-Consul-Results-Filtered-By-ACLs"


class Frozen:
    """Refuses the rollbacks of keys that are named so."""

    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        def validate(writes: Sequence[KvWrite]) -> None:
            for each in writes:
                if each.key.endswith("frozen") and each.origin and each.origin.reason:
                    raise WriteRefused("it is frozen")

        return [KvValidator(name="frozen", validate=validate, prefix="config/v/")]


@pytest.fixture
async def agent() -> AsyncIterator[Guarded]:
    async with guarded_agent({"frozen": Frozen()}, tokens={}) as running:
        await running.until("/v1/operator/versioning")
        yield running


async def put(agent: Guarded, target: str, value: Any) -> int:
    """Write a key below `config/`, and return its index."""
    await agent.ok(f"PUT /v1/kv/config/{target}", body=value)
    (entry,) = await agent.ok(f"GET /v1/kv/config/{target.partition('?')[0]}")
    return int(entry["ModifyIndex"])


async def raw(agent: Guarded, key: str) -> str:
    return (await agent.send(f"GET /v1/kv/config/{key}?raw")).text


async def test_versions_are_filtered_by_rights(agent: Guarded) -> None:
    index = await put(agent, "open?reason=first", 1)
    await put(agent, "payroll", 1)
    token = await agent.token(key="=config/open:write")
    await agent.send("PUT /v1/kv/config/open", token, 2)
    for request in (
        "GET /v1/history/config/{}",
        "GET /v1/history/config/{}?raw",
        "GET /v1/history-diff/config/{}?from={}",
        "PUT /v1/history-rollback/config/{}?dry-run&to={}",
    ):
        assert await agent.status(request.format("open", index), token) == 200
        assert await agent.status(request.format("payroll", index), token) == 403
    for request in ("PUT /v1/history-rollback/config/?dry-run&", "DELETE /v1/history/config/?"):
        assert await agent.status(f"{request}recurse&to={index}", token) == 403
    for path in ("history", "history-diff"):
        request = f"GET /v1/{path}/config/?recurse&limit=1&from={index}"
        answer = await agent.send(request, token)
        assert ("config/open" in answer.text, "payroll" in answer.text) == (True, False)
        assert answer.headers[FILTERED] == "true"
        assert FILTERED not in (await agent.send(request)).headers
    own, other = (await agent.send("GET /v1/history/config/open", token)).json()["Versions"]
    assert (own["Author"]["Address"], other["Author"]) == ("127.0.0.1", None)
    assert (other["Reason"], other["Value"]) == ("first", b64encode(b"1").decode())


async def test_a_purge_erases_old_values(agent: Guarded) -> None:
    before = await put(agent, "s/password", 1111)
    await put(agent, "s/password", 2222)
    old = f"GET /v1/history/config/s/password?raw&at={before}"
    assert await agent.ok(old) == 1111

    assert await agent.ok("DELETE /v1/history/config/s/password") == {"Versions": 1}
    assert await agent.status(old) == 404
    back = f"PUT /v1/history-rollback/config/s/?recurse&to={before}"
    assert "was erased" in (await agent.send(back)).text
    assert await raw(agent, "s/password") == "2222"


async def test_the_leader_finishes_large_work_and_a_large_rollback_needs_chunks(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    for part in range(3):
        sets = [{"KV": {"Verb": "set", "Key": f"big/{part}/{at}"}} for at in range(PIECE)]
        await agent.ok("PUT /v1/txn", body=sets)
    assert not (await agent.ok("GET /v1/history/big/0/0"))["Kept"]
    await agent.ok("PUT /v1/operator/versioning?add=big/")
    found = await agent.until("/v1/operator/versioning", lambda it: it["Prefixes"][0]["SinceIndex"])
    await agent.ok("DELETE /v1/kv/big/?recurse")
    back = f"PUT /v1/history-rollback/big/?recurse&to={found['Prefixes'][0]['SinceIndex']}"
    monkeypatch.setattr(rollback, "KEYS_MAX", 2 * PIECE)
    assert "192 keys differ" in (await agent.send(back)).text
    assert not (await agent.ok(f"{back}&chunked&dry-run"))["Done"]
    assert await agent.status("GET /v1/kv/big/?keys") == 404
    assert (await agent.ok(f"{back}&chunked"))["Transactions"] == 2
    assert len(await agent.ok("GET /v1/kv/big/?keys")) == 3 * PIECE
    assert await agent.ok("DELETE /v1/history/big/?recurse") == {"Versions": 6 * PIECE}
    await agent.ok("PUT /v1/operator/versioning?bytes-max=1024")
    await agent.until("/v1/operator/versioning", lambda it: it["Bytes"] <= 1024)


async def test_a_rollback_of_more_keys_than_a_transaction_has_is_atomic(agent: Guarded) -> None:
    await put(agent, "web/default/z", 1)
    for part in range(3):
        keys = (f"config/web/default/k{part}/{at}" for at in range(PIECE))
        await agent.ok("PUT /v1/txn", body=[{"KV": {"Verb": "set", "Key": key}} for key in keys])
    back = f"PUT /v1/history-rollback/config/?recurse&to={await put(agent, 'web/default/a', 2)}"
    before = {it["Key"]: it["Value"] for it in await agent.ok("GET /v1/kv/config/?recurse")}
    await agent.ok("DELETE /v1/kv/config/?recurse")
    assert (await agent.ok(f"{back}&dry-run"))["Count"] == 3 * PIECE + 2
    await agent.ok(back)
    entries = await agent.ok("GET /v1/kv/config/?recurse")
    assert {it["Key"]: it["Value"] for it in entries} == before
    assert len({each["ModifyIndex"] for each in entries}) == 1


@pytest.mark.parametrize("steps", [{}, {b"own": "cas", b"other": "cas"}, {b"own": "delete-tree"}])
def test_the_command_of_a_rollback_needs_write_on_each_key(steps: dict[bytes, str]) -> None:
    writer = Permissions(parse_rules('key "own" { policy = "write" }'))
    operations = tuple(KvOperation(verb=verb, key=key) for key, verb in steps.items())
    command = RestoreKeys(operations=operations)
    with pytest.raises(Rejected):
        command.authorize(writer, newest_replica().machine.reader)


async def test_a_rollback_is_validated_and_yields_to_another_write(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    await put(agent, "v/a", 1)
    back = f"PUT /v1/history-rollback/config/v/?recurse&to={await put(agent, 'v/frozen', 1)}"
    for key in ("v/a", "v/frozen"):
        await put(agent, key, 2)
    for request in (f"{back}&dry-run", back):
        assert (await agent.send(request)).text == "it is frozen"
    await put(agent, "v/frozen", 1)
    write = rollback.Rollback._write

    async def overtaken(*arguments: Any) -> None:
        await put(agent, "v/a", 3)
        await write(*arguments)

    monkeypatch.setattr(rollback.Rollback, "_write", overtaken)
    assert await agent.status(back) == 409
    assert await raw(agent, "v/a") == "3"


async def test_a_rollback_that_is_refused_halfway_gets_no_429(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = rollback.Rollback._write

    async def write_once(*arguments: Any) -> None:
        await write(*arguments)
        raise WaitedTooLong

    for name in "ab":
        await agent.ok(f"PUT /v1/kv/config/half/{name}", body=1)
    index = (await agent.ok("GET /v1/kv/config/half/b"))[0]["ModifyIndex"]
    await agent.ok("DELETE /v1/kv/config/half/?recurse")
    monkeypatch.setattr(rollback, "KEYS_MAX", 1)
    monkeypatch.setattr(rollback.Rollback, "_write", write_once)
    answer = await agent.send(f"PUT /v1/history-rollback/config/half/?recurse&chunked&to={index}")
    assert (answer.status_code, "rolled back before" in answer.text) == (500, True)
