"""A validator that fails refuses the write, and no caller's input switches a function off."""

import asyncio
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from registry.errors import NotLeader, PermissionDenied, Unavailable
from registry.hooks import KvValidator, KvWrite, ServiceTransform, WriteRefused, hookimpl
from registry.plugins import invoker, isolation
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.guarded import Guarded
from support.access.secure_agents import member
from support.timing.waiting import until


def at_most_100(writes: Sequence[KvWrite]) -> None:
    for write in writes:
        if write.value and int(write.value) > 100:
            raise WriteRefused("at most 100")


async def hang(writes: Sequence[KvWrite]) -> None:
    await asyncio.Event().wait()


class Limits:
    """Has a validator for `a/` that a test can replace, and a working validator for `b/`."""

    def __init__(self, validate: Callable[..., Any], **options: Any) -> None:
        self.validate = validate
        self._options = options

    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        return [
            KvValidator(name="a", prefix="a/", validate=self._validate, **self._options),
            KvValidator(name="b", prefix="b/", validate=at_most_100),
        ]

    def _validate(self, writes: Sequence[KvWrite]) -> Any:
        return self.validate(writes)


async def put(agent: InProcessAgent, key: str, value: str) -> int:
    return (await agent.http.put(f"/v1/kv/{key}", content=value)).status_code


async def findings(agent: InProcessAgent) -> list[tuple[str, str]]:
    found = (await agent.http.get("/v1/operator/findings")).json()
    return [(each["Severity"], each["Text"]) for each in found if each["Check"] == "validators"]


async def time_out_twice(agent: InProcessAgent) -> list[int]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(isolation, "VALIDATE_LIMIT_S", 0.05)
        return [await put(agent, "a/x", "1") for _ in range(2)]


@pytest.fixture(autouse=True)
def long_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(isolation, "VALIDATE_LIMIT_S", 60)
    monkeypatch.setattr(isolation, "TRANSFORM_LIMIT_S", 60)
    monkeypatch.setattr(invoker, "PAUSE_S", 600)


async def test_an_exception_refuses_that_write_and_no_other() -> None:
    async with agent_in_process({"limits": Limits(at_most_100)}) as agent:
        for _ in range(10):
            refused = await agent.http.put("/v1/kv/a/x", content="abc")
            assert refused.status_code == 403
        assert 'plugin limits failed with ValueError in its validator "a"' in refused.text
        assert "abc" not in refused.text
        assert "abc" in agent.report("limits")["Errors"][0]
        assert await put(agent, "a/x", "999") == 400
        assert (await agent.http.get("/v1/kv/a/x")).status_code == 404
        assert await put(agent, "a/x", "99") == 200
        assert await findings(agent) == []


async def test_the_author_may_accept_writes_that_raise() -> None:
    async with agent_in_process({"limits": Limits(at_most_100, on_failure="allow")}) as agent:
        assert [await put(agent, "a/x", "abc") for _ in range(10)] == [200] * 10
        assert await put(agent, "a/x", "999") == 400


@pytest.mark.parametrize("error", [TimeoutError(), PermissionDenied(), NotLeader(None)], ids=repr)
async def test_an_exception_is_not_taken_for_an_error_of_the_agent(error: Exception) -> None:
    def validate(writes: Sequence[KvWrite]) -> None:
        raise error

    async with agent_in_process({"limits": Limits(validate)}) as agent:
        for _ in range(6):
            refused = await agent.http.put("/v1/kv/a/x")
            assert refused.status_code == 403
            assert f"plugin limits failed with {type(error).__name__} " in refused.text
        assert agent.report("limits")["ErrorCount"] == 6


async def test_a_broken_validator_blocks_clients_but_no_restore_or_end_of_a_session() -> None:
    limits = Limits(at_most_100)
    async with agent_in_process({"limits": limits}) as agent:
        http = agent.http
        body = {"Behavior": "delete", "NodeChecks": []}
        await Guarded(agent).until("catalog/nodes", bool)
        session = (await http.put("/v1/session/create", json=body)).json()["ID"]
        assert (await http.put(f"/v1/kv/a/x?acquire={session}")).json() is True
        snapshot = (await http.get("/v1/snapshot")).content

        limits.validate = lambda writes: 1 / 0
        for refused in (
            await http.put(f"/v1/kv/a/y?acquire={session}"),
            await http.put(f"/v1/kv/a/x?release={session}"),
            await http.put("/v1/txn", json=[{"KV": {"Verb": "delete", "Key": "a/x"}}]),
            await http.delete("/v1/kv/a/x"),
            await http.delete("/v1/kv/?recurse"),
        ):
            assert (refused.status_code, "ZeroDivisionError" in refused.text) == (403, True)

        (await http.put(f"/v1/session/destroy/{session}")).raise_for_status()
        assert (await http.get("/v1/kv/a/x")).status_code == 404
        (await http.put("/v1/snapshot", content=snapshot)).raise_for_status()
        assert (await http.get("/v1/kv/a/x")).status_code == 200


@pytest.mark.parametrize(
    ("options", "status", "severity", "effect"),
    [
        ({}, 503, "critical", "refused with 503"),
        ({"on_failure": "allow"}, 200, "warning", "accepted unchecked"),
    ],
    ids=["default", "allow"],
)
async def test_a_pause_affects_only_the_prefix_and_is_reported(
    options: dict[str, str], status: int, severity: str, effect: str
) -> None:
    limits = Limits(hang, **options)
    async with agent_in_process({"limits": limits}) as agent:
        assert await time_out_twice(agent) == [status] * 2
        limits.validate = at_most_100
        assert await put(agent, "a/x", "999") == status
        assert [await put(agent, key, "999") for key in ("b/x", "c/x")] == [400, 200]
        ((found, text),) = await findings(agent)
        assert found == severity
        assert '"a" of the plugin limits keeps timing out' in text
        assert f'writes under "a/" are {effect}' in text


@pytest.mark.parametrize(("value", "status"), [("1", 200), ("999", 400), ("abc", 403)])
async def test_any_answer_ends_the_pause(
    value: str, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(invoker, "PAUSE_S", 0)
    limits = Limits(hang)
    async with agent_in_process({"limits": limits}) as agent:
        await time_out_twice(agent)
        assert await findings(agent)
        limits.validate = at_most_100
        assert await put(agent, "a/x", value) == status
        assert await findings(agent) == []
        assert await put(agent, "a/x", "1") == 200


async def test_a_client_agent_passes_on_the_503_without_retrying(tmp_path: Path) -> None:
    first = {"server": True, "bootstrap": True}
    async with (
        member(tmp_path / "a", first, None, {"limits": Limits(hang)}) as server,
        member(tmp_path / "b", {}, server) as client,
    ):
        await Guarded(client).until("catalog/nodes", bool)
        assert await time_out_twice(client) == [503] * 2
        refused = await client.http.put("/v1/txn", json=[{"KV": {"Verb": "set", "Key": "a/x"}}])
        assert (refused.status_code, "plugin limits" in refused.text) == (503, True)
        assert server.report("limits")["ErrorCount"] == 2
        assert await put(client, "b/x", "1") == 200


async def test_a_transform_that_raises_changes_nothing_and_is_not_paused() -> None:
    def transform(definition: dict[str, Any], source: str) -> dict[str, Any]:
        definition["Tags"].append("seen")
        int(definition["Tags"][0])
        return definition

    class Tags:
        @hookimpl
        def registry_service_transforms(self) -> list[ServiceTransform]:
            return [ServiceTransform(name="tags", transform=transform)]

    async with agent_in_process({"tags": Tags()}) as agent:
        for tag, expected in [("abc", ["abc"])] * 10 + [("1", ["1", "seen"])]:
            await agent.http.put("/v1/agent/service/register", json={"Name": "web", "Tags": [tag]})
            assert (await agent.http.get("/v1/agent/service/web")).json()["Tags"] == expected


async def test_a_new_error_is_shown_and_logged_after_many_others(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def without_database(writes: Sequence[KvWrite]) -> None:
        raise ConnectionError("the database is down")

    limits = Limits(at_most_100)
    async with agent_in_process({"limits": limits}) as agent:
        for number in range(33):
            await put(agent, "a/x", f"no {number}")
        limits.validate = without_database
        assert [await put(agent, "a/x", "1") for _ in range(3)] == [403] * 3
        report = agent.report("limits")
    assert "the database is down" in report["Errors"][-1]
    assert len(report["ErrorTimes"]) == len(report["Errors"])
    assert sum("the database is down" in each for each in caplog.messages) == 1


@pytest.mark.parametrize(
    ("bound", "on_failure"), [("time", "refuse"), ("number", "refuse"), ("number", "allow")]
)
async def test_the_excess_of_a_slow_validator_gets_503_through_a_client_agent(
    bound: str, on_failure: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(isolation, "VALIDATE_WAIT_S", 0.01 if bound == "time" else 60)
    monkeypatch.setattr(invoker, "QUEUED_IF_SLOW_MAX", 3)
    monkeypatch.setattr(invoker, "SLOW_S", 0 if bound == "number" else 60)
    excess = 8 if bound == "time" else 5
    go_on = threading.Event()
    limits = Limits(at_most_100, on_failure=on_failure)
    first = {"server": True, "bootstrap": True}
    async with (
        member(tmp_path / "a", first, None, {"limits": limits}) as server,
        member(tmp_path / "b", {}, server) as client,
        asyncio.TaskGroup() as group,
    ):
        await Guarded(client).until("catalog/nodes", bool)
        assert await put(client, "a/x", "1") == 200
        limits.validate = lambda writes: go_on.wait(60)
        writes = [group.create_task(client.http.put(f"/v1/kv/a/{n}")) for n in range(40)]
        try:
            await until(lambda: sum(each.done() for each in writes) == excess)
            assert [await put(client, key, "1") for key in ("b/x", "c/x")] == [200, 200]
        finally:
            go_on.set()
        refused = [each for each in await asyncio.gather(*writes) if each.is_error]
        assert [each.status_code for each in refused] == [503] * excess
        assert 'validator "a" of the plugin limits' in refused[0].text
        assert [severity for severity, _ in await findings(server)] == ["warning"]
        assert await put(client, "a/x", "1") == 200
        assert server.report("limits")["Errors"] == []


async def test_a_quick_validator_refuses_no_burst(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(isolation, "VALIDATE_WAIT_S", 60)
    async with agent_in_process({"limits": Limits(at_most_100)}) as agent:
        validator, _ = agent.plugins.kv_validators()
        await asyncio.gather(*(validator.validate([]) for _ in range(600)))
        assert await findings(agent) == []


async def test_slow_validators_share_the_limit_of_waiting_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(isolation, "VALIDATE_WAIT_S", 60)
    monkeypatch.setattr(invoker, "WORKERS_MAX", 1)
    monkeypatch.setattr(invoker, "QUEUED_IF_SLOW_MAX", 6)
    monkeypatch.setattr(invoker, "SLOW_S", -1)

    class Slow:
        def __init__(self, name: str) -> None:
            self.name = name

        @hookimpl
        def registry_kv_validators(self) -> list[KvValidator]:
            return [KvValidator(name=self.name, validate=hang)]

    async def write(validator: KvValidator) -> None:
        with suppress(Unavailable):
            await validator.validate([])

    plugins = {name: Slow(name) for name in "ab"}
    async with agent_in_process(plugins) as agent, asyncio.TaskGroup() as group:
        writes = [group.create_task(write(each)) for each in agent.plugins.kv_validators() * 10]
        await until(lambda: sum(not each.done() for each in writes) == 2 + 6)  # 2 are running
        for each in writes:
            each.cancel()
