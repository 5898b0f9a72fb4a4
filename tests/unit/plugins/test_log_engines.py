"""The hook for log engines in a whole agent: its start, its reloads and its messages."""

import threading
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import msgspec
import pytest

from registry import builtins
from registry.agent.process.startup import prepare
from registry.config.flags import parse_agent_flags
from registry.errors import ConfigError
from registry.hooks import LogEngine, hookimpl
from registry.plugins import Plugins
from registry.raft.shell.engine.ownership.names import NAMES_LOG
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.testing.memory_engine import LogInMemory, MemoryEngine
from support.timing.waiting import until


class Settings(msgspec.Struct):
    password: str


class Database:
    """A plugin whose engine knows two passwords. Any other one leads to an empty database."""

    def __init__(self) -> None:
        self.engine = MemoryEngine()
        self.passwords = {"old", "new"}
        self.opened: dict[str, Any] = {}

    @property
    def log(self) -> LogInMemory:
        (log,) = (each for name, each in self.engine.logs.items() if name != NAMES_LOG)
        return log

    @hookimpl
    def registry_settings(self) -> type[Settings]:
        return Settings

    @hookimpl
    def registry_log_engines(self) -> list[LogEngine]:
        return [LogEngine(name="db", open=self.open)]

    def open(self, settings: Settings, name: str) -> Any:
        assert threading.current_thread().name.startswith("plugin-db-")
        log = self.engine.open(name) if settings.password in self.passwords else LogInMemory()
        if name == NAMES_LOG:
            return log
        self.opened[settings.password] = AsyncMock(wraps=log)
        return self.opened[settings.password]


def with_password(password: str) -> dict[str, Any]:
    return {"plugins": {"settings": {"db": {"password": password}}}}


ON_DB = {"log_engine": "db", **with_password("old")}


async def put(agent: InProcessAgent, path: str) -> None:
    response = await agent.http.put(f"/v1/{path}")
    assert response.is_success, response.text


async def set_password(agent: InProcessAgent, password: str) -> None:
    agent.write_config("db.json", with_password(password))
    await put(agent, "agent/reload")


async def test_registry_log_engines(caplog: pytest.LogCaptureFixture) -> None:
    async with agent_in_process({"db": (db := Database())}, config=ON_DB) as agent:
        await put(agent, "kv/greeting")
        assert (await agent.http.get("/v1/operator/raft/configuration")).json()["Index"] == 0
    log = db.log
    assert any(b"greeting" in entry for entry in log.entries)
    assert "the cluster keeps its log" not in caplog.text


async def test_new_settings_replace_the_old_ones_once_they_work(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with agent_in_process({"db": (db := Database())}, config=ON_DB) as agent:
        await put(agent, "kv/a")
        log = db.log
        epoch = log.epoch
        await set_password(agent, "early")
        await until(lambda: "keeps its settings until the new ones work" in caplog.text)
        await put(agent, "kv/b")
        db.passwords.add("early")
        await until(lambda: db.opened["old"].close.called)
        await put(agent, "kv/c")
        assert db.opened["early"].append.called
        assert log.epoch == epoch


async def test_a_development_agent_migrates_after_a_reload(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with agent_in_process({"db": Database()}) as agent:
        refused = await agent.http.put("/v1/operator/migrate?to=db")
        assert refused.status_code == 400
        assert "lacks settings: plugins.settings.db" in refused.text
        await set_password(agent, "new")
        with patch.object(
            LogInMemory, "claim", autospec=True, side_effect=LogInMemory.claim
        ) as claim:
            await put(agent, "operator/migrate?to=db")
            await put(agent, "kv/a")
        _, _, claim_s = claim.call_args.args
    assert claim_s >= 1
    assert "the cluster keeps its log" not in caplog.text


def blank_server(db: Database, data_dir: Path) -> Any:
    """It has the settings of the engine, but no `log_engine`."""
    arguments = ("-server", "-bootstrap-expect=1")
    config = with_password("old") | {
        "performance": {"raft_multiplier": 1, "rpc_hold_timeout": "60s"}
    }
    return agent_in_process({"db": db}, config=config, arguments=arguments, data_dir=data_dir)


@pytest.mark.parametrize("moves", [[], ["db", "raft"]], ids=["empty", "migrated away"])
async def test_a_blank_server_starts_on_raft_if_its_engine_has_no_cluster(
    tmp_path: Path, moves: list[str]
) -> None:
    async with blank_server(db := Database(), tmp_path / "lost") as agent:
        await put(agent, "kv/a")
        for each in moves:
            await put(agent, f"operator/migrate?to={each}")
    async with blank_server(db, tmp_path / "new") as agent:
        assert (await agent.http.get("/v1/kv/a")).status_code == 404
        assert (await agent.http.get("/v1/operator/log")).json()["Engine"] == "raft"


@pytest.mark.slow  # a takeover waits 6 s
async def test_a_blank_server_waits_for_its_engine_and_takes_over(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with blank_server(db := Database(), tmp_path / "lost") as agent:
        await put(agent, "kv/a")
        await put(agent, "operator/migrate?to=db")

    def refuse_until_reported(name: str) -> Any:
        if "db.example refuses" not in caplog.text:
            raise ConnectionError("db.example refuses")
        return MemoryEngine.open(db.engine, name)

    with patch.object(db.engine, "open", refuse_until_reported):
        async with blank_server(db, tmp_path / "new") as agent:
            assert (await agent.http.get("/v1/kv/a", timeout=60)).status_code == 200
    assert "remove the engine's settings" in caplog.text


async def test_a_blank_server_reports_that_it_waits_for_its_engine(tmp_path: Path) -> None:
    db = Database()
    with patch.object(db.engine, "open", side_effect=ConnectionError("db.example refuses")):
        async with blank_server(db, tmp_path) as agent:

            async def is_reported() -> bool:
                text = (await agent.http.get("/v1/operator/findings")).text
                return "waits for its log in db" in text and "db.example refuses" in text

            await until(is_reported)


async def test_the_recovery_token_sees_the_problem_of_its_server() -> None:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"agent_recovery": "rescue"}}
    config = {**ON_DB, "acl": acl, "performance": {"rpc_hold_timeout": "50ms"}}
    async with agent_in_process({"db": Database()}, config=config) as agent:
        with patch.object(LogInMemory, "claim", side_effect=ConnectionError("db.example refuses")):

            async def log(token: str) -> Any:
                return await agent.http.get("/v1/operator/log", headers={"X-Consul-Token": token})

            async def has_problem() -> bool:
                response = await log("rescue")
                assert response.is_success, response.text
                return "db.example refuses" in response.json()["Problem"]

            await until(has_problem)
            assert "db.example" not in (await log("other")).text


async def test_a_server_without_its_engine_says_so_and_opens_it_after_a_reload(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    plugins = {"db": Database()}
    server: dict[str, Any] = {"arguments": ("-server", "-bootstrap"), "data_dir": tmp_path}
    async with agent_in_process(plugins, config=ON_DB, **server) as agent:
        await put(agent, "kv/a")
    impatient = {"performance": {"rpc_hold_timeout": "50ms"}}
    async with agent_in_process(plugins, config=impatient, **server) as agent:
        refused = await agent.http.get("/v1/kv/a")
        assert refused.text == "No cluster leader: the log engine db is unavailable"
        assert "this server cannot follow: the plugin 'db' lacks settings" in caplog.text
        await set_password(agent, "new")
        await until(lambda: "new" in plugins["db"].opened)


class Broken:
    @hookimpl
    def registry_log_engines(self) -> list[LogEngine]:
        raise ImportError("no driver")


@pytest.mark.parametrize(
    ("role", "engine", "text"),
    [
        ("-server", "other", "there is no log engine 'other'; available: raft"),
        ("-server", "db", "the plugin 'db' lacks settings: plugins.settings.db"),
        ("-server", "broken", "the plugin 'broken' failed: .* no driver"),
        ('-hcl=server=true log_engine_name="A"', "db", "'log_engine_name' takes up to 64"),
        ("-server=false", "db", "'log_engine' requires 'server = true'"),
    ],
)
def test_an_unusable_engine_is_refused(role: str, engine: str, text: str, tmp_path: Path) -> None:
    plugins = Plugins.load(builtins=builtins.load())
    plugins.add("db", Database())
    plugins.add("broken", Broken())
    flags = [role, "-bind=127.0.0.1", f"-data-dir={tmp_path}", f'-hcl=log_engine="{engine}"']
    with pytest.raises(ConfigError, match=text):
        prepare(parse_agent_flags(flags), plugins)
    plugins.close()
