"""A plain check or handler keeps one thread. If an async function blocks, the agent says where."""

import asyncio
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from registry.hooks import CheckResult
from registry.testing.in_process import agent_in_process
from support.access.guarded import Guarded
from support.access.secure_agents import member
from support.plugins.kinds import Kinds
from support.timing.waiting import until

CHECK = {"name": "db", "mine": "x", "interval": "1s"}


@pytest.fixture(autouse=True)
def _without_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.plugins.workers.IDLE_S", 0.0)
    monkeypatch.setattr("registry.agent.checks.scheduler.FIRST_RUN_S", (0, 0))


@pytest.fixture
def answer() -> Iterator[threading.Event]:
    event = threading.Event()
    yield event
    event.set()


def ask(answer: threading.Event) -> CheckResult:
    answer.wait(60)
    return CheckResult("passing")


PLACE = f"{Path(__file__).name}:{ask.__code__.co_firstlineno + 1}"


class Noting:
    """A check and a handler that notes the threads of `create` and of each run."""

    def __init__(self, made: list[Noting]) -> None:
        self.threads = [threading.current_thread()]
        made.append(self)

    def run(self) -> CheckResult:
        self.threads.append(threading.current_thread())
        return CheckResult("passing")

    def __call__(self, index: int, data: bytes) -> None:
        self.run()


class Connected(Noting):
    def __init__(self, made: list[Noting]) -> None:
        super().__init__(made)
        self.database = sqlite3.connect(":memory:")

    def run(self) -> CheckResult:
        self.database.execute("SELECT 1")
        return super().run()

    def close(self) -> None:
        self.database.close()
        del self.database


@pytest.mark.parametrize("kind", [Noting, Connected])
async def test_an_object_has_one_thread_from_create_to_close(kind: type[Noting]) -> None:
    made: list[Noting] = []
    config = {"auto_reload_config": False}
    async with agent_in_process({"mine": Kinds(lambda _: kind(made))}, config=config) as running:
        agent = Guarded(running)
        watch = {"type": "key", "key": "a", "mine": "x"}
        running.write_config("db.json", {"check": CHECK, "watches": [watch]})
        await agent.ok("PUT agent/reload")
        await until(lambda: sum(len(each.threads) > 1 for each in made) == 2)
        await agent.ok("PUT kv/a", body="1")
        await until(lambda: sum(len(each.threads) > 2 for each in made) == 2)
        running.write_config("db.json", {})
        await agent.ok("PUT agent/reload")
        await until(lambda: not any(each.threads[0].is_alive() for each in made))
        assert {len(set(each.threads)) for each in made} == {1}
        assert not any(hasattr(each, "database") for each in made)


async def test_checks_beyond_the_limit_run_without_keeping_a_thread(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("registry.plugins.threads.KEPT_MAX", 2)
    made: list[Noting] = []
    config = {"checks": [CHECK | {"name": f"db{n}"} for n in range(5)]}
    async with agent_in_process({"mine": Kinds(lambda _: Noting(made))}, config=config):
        await until(lambda: sum(len(each.threads) > 1 for each in made) == 5)
        await until(lambda: sum(each.threads[0].is_alive() for each in made) == 2)
    assert caplog.text.count("more than 2 checks and watches") == 1


async def test_a_hanging_run_is_shown_and_is_closed_from_another_thread(
    monkeypatch: pytest.MonkeyPatch, answer: threading.Event
) -> None:
    monkeypatch.setattr("registry.plugins.instances.CLOSE_WAIT_S", 0.01)

    class Hanging:
        has_run = False

        def run(self) -> CheckResult:
            self.has_run = True
            return ask(answer)

        def close(self) -> None:
            if self.has_run:
                answer.set()

    async with agent_in_process({"mine": Kinds(lambda _: Hanging())}) as running:
        agent = Guarded(running)
        await agent.ok("PUT agent/check/register", body=CHECK | {"timeout": "100ms"})
        await until(lambda: PLACE in str(running.report("mine")["Overdue"]))
        assert "event loop" not in str(await agent.ok("GET agent/checks"))
        await agent.ok("PUT agent/check/deregister/db")
        await until(lambda: answer.is_set() and not running.report("mine")["Overdue"])


@pytest.mark.parametrize("names", [["silent"], ["silent", "b", "c"]], ids=["alone", "of three"])
async def test_a_blocked_loop_is_reported_with_its_line_until_it_runs_again(
    names: list[str],
    answer: threading.Event,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("registry.plugins.invoker.RECOVERY_S", 0)

    class Blocking:
        def __init__(self, definition: Any) -> None:
            self.name = definition.name

        async def run(self) -> CheckResult:
            await asyncio.sleep(0)
            return ask(answer) if self.name == "silent" else CheckResult("passing")

    async with (
        member(tmp_path / "a", {"server": True, "bootstrap": True}, None) as first,
        member(tmp_path / "b", {}, first, {"mine": Kinds(Blocking)}) as second,
    ):
        server, client = Guarded(first), Guarded(second)
        for name in names:
            check = CHECK | {"name": name, "timeout": "200ms"}
            await client.ok("PUT agent/check/register", body=check)
        await client.until("agent/checks", lambda found: str(found).count(PLACE) == len(names))
        await server.until("operator/findings", lambda found: f"blocked at {PLACE}" in str(found))
        assert sum(PLACE in each for each in caplog.messages if "plugin failed" in each) == 1
        answer.set()
        await client.until("agent/checks", lambda found: "critical" not in str(found))
        await server.until("operator/findings", lambda found: PLACE not in str(found))
