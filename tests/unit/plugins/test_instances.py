"""What a plugin creates for a check or a watch hangs alone, gets its data, and is closed."""

import asyncio
import json
import threading
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from registry.hooks import CheckResult
from registry.testing.in_process import agent_in_process
from support.access.guarded import Guarded
from support.plugins.kinds import Kinds
from support.timing.waiting import until

CHECK = {"mine": "x", "interval": "1s"}


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [True, False], ids=["to_thread", "plain"])
async def test_hanging_targets_harm_only_their_own_checks(is_async: bool) -> None:
    answers = threading.Event()
    runs = Counter[str]()

    class Runner:
        def __init__(self, definition: Any) -> None:
            self.name = definition.name
            self.run = self.in_thread if is_async else self.ask

        def ask(self) -> CheckResult:
            runs[self.name] += 1
            if self.name.startswith("hangs"):
                answers.wait(60)
            return CheckResult("passing")

        async def in_thread(self) -> CheckResult:
            return await asyncio.to_thread(self.ask)

    def count(checks: dict[str, Any], text: str) -> int:
        return sum(text in each["Status"] + each["Output"] for each in checks.values())

    checks = [{"name": f"hangs{n}", "timeout": "500ms", **CHECK} for n in range(50)]
    checks += [{"name": f"good{n}", **CHECK} for n in range(50)]
    async with agent_in_process({"mine": Kinds(Runner)}, config={"checks": checks}) as running:
        agent = Guarded(running)
        await until(lambda: min(runs[f"good{n}"] for n in range(50)) >= 4, seconds=30)
        found = await agent.ok("GET agent/checks")
        assert (count(found, "passing"), count(found, "still hangs")) == (50, 50)
        assert {runs[f"hangs{n}"] for n in range(50)} == {1}
        assert sum("plugin-mine" in each.name for each in threading.enumerate()) <= 110
        await agent.ok("PUT agent/check/register", body={"name": "hangs0", **CHECK})
        await until(lambda: runs["hangs0"] == 2)
        answers.set()
        await agent.until("agent/checks", lambda found: count(found, "passing") == 100)


async def test_runners_get_their_target_and_are_closed(tmp_path: Path) -> None:
    unclosed = set[object]()
    handled = []

    class Connected:
        def __init__(self, definition: Any) -> None:
            self.definition = definition
            unclosed.add(self)

        async def run(self, target: Any) -> CheckResult:
            assert self in unclosed
            return CheckResult("passing", f"{target.address}:{target.port} {target.timeout_s}")

        def __call__(self, index: int, data: bytes) -> None:
            assert self in unclosed
            handled.append(self.definition.key)

        async def close(self) -> None:
            unclosed.remove(self)

    async def define(key: str, output: str, **service: object) -> None:
        watch = {"type": "key", "key": key, "mine": "x"}
        content = {"service": {"name": "db", "check": CHECK, **service}, "watches": [watch]}
        (running.config_dir / "db.json").write_text(json.dumps(content))
        await agent.ok("PUT agent/reload")
        await agent.until("agent/checks", lambda found: output in str(found))
        await until(lambda: key in handled and len(unclosed) == 2)

    config = {"auto_reload_config": False}
    async with agent_in_process({"mine": Kinds(Connected)}, config=config) as running:
        agent = Guarded(running)
        await define("a", "127.0.0.1:1 10.0", port=1)
        await define("b", "db.test:2 10.0", port=2, address="db.test")
        await define("c", ":2 3.0", port=2, address="db.test", check=CHECK | {"timeout": "3s"})
        orphan = {"name": "refused", "service_id": "missing", **CHECK}
        assert (await agent.send("PUT agent/check/register", body=orphan)).is_error
        await agent.ok("PUT agent/check/deregister/service:db")
        await until(lambda: len(unclosed) == 1)
    await until(lambda: not unclosed)
    assert not running.report("mine")["Errors"]


async def test_a_handler_gets_typed_data() -> None:
    latest: dict[str, Any] = {}
    watches = {
        "key": {"key": "a"},
        "keyprefix": {"prefix": "none/"},
        "services": {},
        "nodes": {},
        "service": {"service": "web", "filter": "Service.Port == 2"},
        "checks": {},
        "event": {},
        "agent_service": {"service_id": "web1"},
    }
    config = {
        "services": [{"name": "web", "id": f"web{n}", "port": n, "tags": ["t"]} for n in (1, 2)],
        "watches": [{"type": kind, "mine": "x", **more} for kind, more in watches.items()],
    }
    plugin = Kinds(lambda watch: lambda _, data: latest.update({watch.type: data}))
    async with agent_in_process({"mine": plugin}, config=config) as agent:
        await until(lambda: latest.keys() == watches.keys())
        await agent.http.put("/v1/kv/a", content=b"1")
        await agent.http.put("/v1/event/fire/deploy", content=b"v2")
        await until(lambda: [(it.key, it.value) for it in latest["key"].entries] == [("a", b"1")])
        await until(lambda: [it.payload for it in latest["event"].events] == [b"v2"])
        await until(lambda: [it.service.port for it in latest["service"].instances] == [2])
        await until(lambda: list(latest["services"].services.get("web", ())) == ["t"])
        await until(lambda: [it.address for it in latest["nodes"].nodes] == ["127.0.0.1"])
        await until(lambda: [it.status for it in latest["checks"].checks] == ["passing"])
        assert latest["agent_service"].service.port == 1
        assert (latest["keyprefix"].entries, json.loads(latest["keyprefix"])) == ([], None)


async def test_closing_leaves_no_idle_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.plugins.workers.IDLE_S", 60.0)
    closers = []

    class Connected:
        async def run(self) -> CheckResult:
            return CheckResult("passing")

        def close(self) -> None:
            closers.append(threading.current_thread())

    check = {"name": "db", "service_id": "missing", **CHECK}  # validated, but never run
    async with agent_in_process({"mine": Kinds(lambda _: Connected())}) as agent:
        await agent.http.put("/v1/agent/check/register", json=check)
        await until(lambda: closers and not any(each.is_alive() for each in closers))


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["kv/a", "agent/reload"])
async def test_a_handler_waits_for_its_hanging_call(
    monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    monkeypatch.setattr("registry.plugins.isolation.HANDLER_LIMIT_S", 0.5)
    go_on = threading.Event()
    calls = []

    def handle(index: int, data: bytes) -> None:
        calls.append(data)
        go_on.wait(60)

    config = {"watches": [{"type": "key", "key": "a", "mine": "x"}]}
    async with agent_in_process({"mine": Kinds(lambda _: handle)}, config=config) as agent:
        await until(lambda: len(calls) == 1)
        if cause == "agent/reload":  # it repeats only a call that has failed
            await Guarded(agent).until("agent/watches", lambda it: it[0]["Result"] == "failed")
        await agent.http.put(f"/v1/{cause}", content=b"1")
        await Guarded(agent).until("agent/watches", lambda found: "still hangs" in str(found))
        assert len(calls) == 1
        go_on.set()
        await until(lambda: len(calls) == 2)
