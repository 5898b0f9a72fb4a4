"""The endpoints of versions, on a real agent with access control."""

import json
from base64 import b64encode
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import parse_rules
from registry.app.validation import validate_paths
from registry.config.flags import AgentFlags
from registry.config.loader import load_flags
from registry.errors import ConfigError, Rejected
from registry.features.kv.versions import rollback
from registry.features.kv.versions.commands import PIECE
from registry.features.kv.versions.restore_keys import RestoreKeys
from registry.hooks import KvValidator, KvWrite, WriteRefused, hookimpl
from registry.state.txn import KvOperation
from registry.testing.api_server import builtin_plugins
from support.access.guarded import AS_ROOT, Guarded, guarded_agent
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


pytestmark = pytest.mark.agent(plugins={"frozen": Frozen()}, tokens={})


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
        "PUT /v1/history-rollback/config/{}?dry-run&to={}",
    ):
        assert await agent.status(request.format("open", index), token) == 200
        assert await agent.status(request.format("payroll", index), token) == 403
    rollback = f"PUT /v1/history-rollback/config/?dry-run&to={index}&"
    for request in (rollback, "DELETE /v1/history/config/?"):
        assert await agent.status(f"{request}recurse", token) == 403
    request = f"GET /v1/history/config/?recurse&limit=1&from={index}"
    answer = await agent.send(request, token)
    assert ("config/open" in answer.text, "payroll" in answer.text) == (True, False)
    assert answer.headers[FILTERED] == "true"
    assert FILTERED not in (await agent.send(request)).headers
    own, other = (await agent.send("GET /v1/history/config/open", token)).json()["Versions"]
    assert (own["Author"]["Address"], other["Author"]) == ("127.0.0.1", None)
    assert (other["Reason"], other["Value"]) == ("first", b64encode(b"1").decode())


async def test_a_rollback_with_cas_replaces_only_the_named_version(agent: Guarded) -> None:
    first, seen, theirs = [await put(agent, "port", value) for value in (1, 2, 3)]
    back = f"PUT /v1/history-rollback/config/port?to={first}&cas="
    assert [await agent.status(f"{back}{cas}") for cas in (seen, 0)] == [409, 409]
    assert await agent.status(f"{back}{theirs}&recurse") == 400
    assert await raw(agent, "port") == "3"
    await agent.ok(f"{back}{theirs}")
    assert await raw(agent, "port") == "1"
    await agent.ok("DELETE /v1/kv/config/port")
    await agent.ok(f"{back}0")
    assert await raw(agent, "port") == "1"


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


async def test_the_setting_of_the_leader_applies_also_to_a_restored_snapshot(
    agent: Guarded,
) -> None:
    for part in range(3):
        sets = [{"KV": {"Verb": "set", "Key": f"big/{part}/{at}"}} for at in range(PIECE)]
        await agent.ok("PUT /v1/txn", body=sets)
    await put(agent, "a", 1)
    assert not (await agent.ok("GET /v1/history/big/2/9"))["Kept"]
    snapshot = (await agent.send("GET /v1/snapshot")).content

    async with guarded_agent(kv_versions={"prefixes": ["big/"], "versions_max": 2}) as other:
        await other.until("/v1/history/big/a", lambda it: it["Kept"])
        assert (await other.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).is_success
        await other.until("/v1/history/big/2/9", lambda it: it["Versions"])
        for value in range(3):
            await other.ok("PUT /v1/kv/big/a", body=value)
        assert len((await other.ok("GET /v1/history/big/a"))["Versions"]) == 2
        stopped = await other.until("/v1/history/config/a", lambda it: it["Versions"])
        assert (stopped["Kept"], len(stopped["Versions"])) == (False, 1)


@pytest.mark.parametrize(
    ("setting", "warning"),
    [
        ({"prefixes": ["features/"]}, 'prefix="config/"'),
        ({"prefixes": ["config/web/"]}, 'prefix="config/"'),
        ({"age_max": "90m"}, "setting=kv_versions.age_max"),
        ({"prefixes": [""], "versions_max": 200}, ""),
    ],
)
async def test_a_leader_warns_if_its_setting_deletes_versions(
    agent: Guarded, caplog: pytest.LogCaptureFixture, setting: dict[str, Any], warning: str
) -> None:
    def warnings() -> list[str]:
        return [each.getMessage() for each in caplog.records if each.name == "registry.kv"]

    await put(agent, "a", 1)
    await put(agent, "a", 2)
    snapshot = (await agent.send("GET /v1/snapshot")).content
    prefixes = [*setting.get("prefixes", ["config/"]), "new/"]
    async with guarded_agent(kv_versions=setting | {"prefixes": prefixes}) as other:
        await other.until("/v1/history/new/a", lambda it: it["Kept"])
        assert not warnings()  # a new cluster has nothing to lose
        assert (await other.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).is_success
        await other.until("/v1/history/new/a", lambda it: it["Kept"])
        assert [warning in each for each in warnings()] == ([True] if warning else [])


async def test_a_leader_without_the_setting_deletes_nothing() -> None:
    async with guarded_agent(kv_versions={"prefixes": ["own/"], "versions_max": 200}) as first:
        await first.until("/v1/history/own/a", lambda it: it["Kept"])
        for value in range(102):
            await first.http.put("/v1/kv/own/a", content=str(value), headers=AS_ROOT)
        snapshot = (await first.send("GET /v1/snapshot")).content
    async with guarded_agent() as other:
        assert (await other.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).is_success
        await other.until("/v1/timeline?kind=restore", lambda it: it["Entries"])
        await other.http.put("/v1/kv/own/a", content="last", headers=AS_ROOT)
        assert len((await other.ok("GET history/own/a?limit=200"))["Versions"]) == 103


async def test_the_leader_deletes_the_versions_that_are_older_than_its_setting() -> None:
    async with guarded_agent(kv_versions={"age_max": "1s"}) as agent:
        for value in (1, 2):
            await put(agent, "a", value)
        await agent.until("/v1/history/config/a", lambda it: len(it["Versions"]) == 1)


async def test_the_setting_limits_the_size_of_all_versions() -> None:
    async with guarded_agent(kv_versions={"bytes_max": 1024}) as agent:
        for value in "abc":
            await put(agent, "a", value * 600)
        await agent.until("/v1/history/config/a", lambda it: len(it["Versions"]) == 2)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("prefixes", ["a" * 257]),
        ("prefixes", [str(at) for at in range(65)]),
        ("prefixes", ["/config/"]),
        ("versions_max", 1),
        ("age_max", "1ms"),
        ("bytes_max", 1),
    ],
)
async def test_a_wrong_setting_is_refused(key: str, value: object) -> None:
    with pytest.raises(ConfigError, match=f"kv_versions.{key} must be"):
        async with guarded_agent(kv_versions={key: value}):
            pass


@pytest.mark.parametrize(
    "setting", [{"prefixes": []}, {"versions_max": 0}, {"age_max": "0s"}, {"bytes_max": 0}]
)
def test_a_setting_that_only_seems_to_keep_no_history_is_refused(
    setting: dict[str, object], tmp_path: Path
) -> None:
    (file := tmp_path / "kv.json").write_text(json.dumps({"kv_versions": setting}))
    (error,) = validate_paths([file]).errors.found
    assert f"kv_versions.{next(iter(setting))}" in str(error)
    assert 'prefixes = ["no-history/"]' in str(error)
    flags = AgentFlags(values={"bind_addr": "127.0.0.1"}, paths=(str(file),), dev=True)
    with pytest.raises(ConfigError, match="no-history/"):
        load_flags(flags, builtin_plugins())
    file.write_text(json.dumps({"kv_versions": {"prefixes": ["no-history/"]}}))
    assert not validate_paths([file]).errors.found


async def test_the_advised_prefix_keeps_no_history() -> None:
    async with guarded_agent(kv_versions={"prefixes": ["no-history/"]}) as agent:
        await agent.until("/v1/history/no-history/a", lambda it: it["Kept"])
        for value in ("old-password", "new-password"):
            await agent.http.put("/v1/kv/config/a", content=value, headers=AS_ROOT)
        assert not (await agent.ok("GET history/config/a"))["Versions"]


async def test_a_rollback_that_is_too_large_is_refused_but_its_folders_are_not(
    agent: Guarded,
) -> None:
    keys = ("large/a/key", "large/b/key")
    old = "x" * 500_000
    index = max([await put(agent, key, old) for key in keys])
    for key in keys:
        await put(agent, key, 2)
    refused = await agent.send(f"PUT /v1/history-rollback/config/large/?recurse&to={index}")
    assert (refused.status_code, "narrower prefixes" in refused.text) == (400, True)
    assert [await raw(agent, key) for key in keys] == ["2", "2"]
    for folder in "ab":
        await agent.ok(f"PUT /v1/history-rollback/config/large/{folder}/?recurse&to={index}")
    assert all([old in await raw(agent, key) for key in keys])


async def test_a_rollback_of_more_keys_than_a_transaction_has_is_atomic(agent: Guarded) -> None:
    await put(agent, "web/default/z", 1)
    for part in range(3):
        keys = (f"config/web/default/k{part}/{at}" for at in range(PIECE))
        await agent.ok("PUT /v1/txn", body=[{"KV": {"Verb": "set", "Key": key}} for key in keys])
    back = f"PUT /v1/history-rollback/config/?recurse&to={await put(agent, 'web/default/a', 2)}"
    before = {it["Key"]: it["Value"] for it in await agent.ok("GET /v1/kv/config/?recurse")}
    await agent.ok("DELETE /v1/kv/config/?recurse")
    assert len((await agent.ok(f"{back}&dry-run"))["Operations"]) == 3 * PIECE + 2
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
    write = rollback.write_plan

    async def overtaken(*arguments: Any) -> None:
        await put(agent, "v/a", 3)
        await write(*arguments)

    monkeypatch.setattr(rollback, "write_plan", overtaken)
    assert await agent.status(back) == 409
    assert await raw(agent, "v/a") == "3"
