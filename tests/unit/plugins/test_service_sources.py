"""Service sources own the services that they list."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, closing, suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest

from registry.hooks import PluginContext, ServiceSource, SourcedCheck, SourcedService, hookimpl
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.authorities import FileAuthority
from support.timing.waiting import until

WEB = SourcedService(name="web", port=80)
DB = SourcedService(name="db", status="warning")


class Source:
    """Yields the lists that the test gives it, and raises what is no list."""

    def __init__(self) -> None:
        self.starts: list[Sequence[SourcedService]] = []

    async def watch(self, context: PluginContext, current: Any) -> AsyncIterator[Any]:
        self._loop, self._lists = asyncio.get_running_loop(), asyncio.Queue[Any]()
        self.starts.append(current)
        while not isinstance(given := await self._lists.get(), Exception):
            yield given
        raise given

    async def give(self, services: object) -> None:
        await until(lambda: self.starts)
        self._loop.call_soon_threadsafe(self._lists.put_nowait, services)

    @hookimpl
    def registry_service_sources(self) -> list[ServiceSource]:
        return [ServiceSource(name="list", watch=self.watch)]


class Settings(msgspec.Struct):
    url: str


class SourceWithSettings(Source):
    @hookimpl
    def registry_settings(self) -> type[Settings]:
        return Settings


async def shows(agent: InProcessAgent, **expected: str) -> None:
    """Wait until the catalog has these services, each with the statuses of its checks."""

    async def is_shown() -> bool:
        if (listing := await agent.http.get("/v1/catalog/services")).is_error:
            return False  # no leader yet
        names = listing.json().keys() - {"consul"}
        found = {name: (await agent.http.get(f"/v1/health/checks/{name}")).json() for name in names}
        statuses = {name: " ".join(each["Status"] for each in found[name]) for name in names}
        return statuses == expected

    await until(is_shown, str(expected))


async def test_registry_service_sources() -> None:
    source = Source()
    async with agent_in_process({"mine": source}) as agent:
        await source.give([WEB, DB])
        await shows(agent, web="passing", db="warning")
        await source.give([SourcedService(name="web", status="critical", output="it is down")])
        await shows(agent, web="critical")
        (check,) = (await agent.http.get("/v1/health/checks/web")).json()
        assert (check["CheckID"], check["Output"]) == ("_source:web", "it is down")
        assert agent.report("mine")["Errors"] == []


async def test_the_agent_runs_a_listed_check() -> None:
    source = Source()
    check = SourcedCheck(ttl_s=600)
    async with agent_in_process({"mine": source}) as agent:
        await source.give([SourcedService(name="web", check=check)])
        await shows(agent, web="passing critical")
        await agent.http.put("/v1/agent/check/pass/service:web")
        await source.give([SourcedService(name="web", check=check, status="warning")])
        await shows(agent, web="warning passing")
        await source.give([WEB])
        await shows(agent, web="passing")


async def test_a_listed_check_is_valid_and_takes_no_id_of_another() -> None:
    source = Source()
    async with agent_in_process({"mine": source}) as agent:
        taken = {"ID": "service:web", "Name": "mine", "TTL": "10m"}
        await agent.http.put("/v1/agent/check/register", json=taken)
        checks = {
            "web": SourcedCheck(ttl_s=1),
            "empty": SourcedCheck(),
            "endless": SourcedCheck(ttl_s=float("inf")),
        }
        await source.give([DB, *(SourcedService(name=k, check=v) for k, v in checks.items())])
        await until(lambda: agent.report("mine")["Errors"])
        await shows(agent, db="warning")
        assert "3 skipped" in agent.report("mine")["Errors"][0]


async def test_a_listed_check_does_not_show_the_agents_certificate(tmp_path: Path) -> None:
    source = Source()
    authority = FileAuthority(tmp_path)
    certificates: dict[bytes, object] = {}

    async def note(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1]
            certificates[path] = writer.get_extra_info("peercert")

    files = authority.issue()
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.file)
    context.load_cert_chain(files["cert_file"], files["key_file"])
    context.verify_mode = ssl.CERT_OPTIONAL
    config = files | {"enable_agent_tls_for_checks": True}
    async with (
        await asyncio.start_server(note, "127.0.0.1", ssl=context) as target,
        agent_in_process({"mine": source}, config=config) as agent,
    ):
        url = f"https://127.0.0.1:{target.sockets[0].getsockname()[1]}"
        own = {"Name": "own", "HTTP": f"{url}/own", "Interval": "1s", "TLSSkipVerify": True}
        await agent.http.put("/v1/agent/check/register", json=own)
        listed = SourcedCheck(http=f"{url}/listed", interval_s=1, tls_skip_verify=True)
        await source.give([SourcedService(name="web", check=listed)])
        await until(lambda: len(certificates) == 2)
    assert certificates[b"/own"]
    assert not certificates[b"/listed"]


async def test_a_source_cannot_take_or_remove_the_services_of_others() -> None:
    mine = Source()
    other = Source()
    async with agent_in_process({"mine": mine, "other": other}) as agent:
        await agent.http.put("/v1/agent/service/register", json={"Name": "web"})
        await other.give([DB])
        await shows(agent, web="", db="warning")
        taken = [SourcedService(name="mine", id=each) for each in ("WEB", "db", "consul", "free")]
        await mine.give([*taken, SourcedService(name="invalid", meta={"a b": ""})])
        await shows(agent, web="", db="warning", mine="passing")
        await until(lambda: agent.report("mine")["Errors"])
        (error,) = agent.report("mine")["Errors"]
        in_use = (f'service "{each}": this id is in use; ' for each in ("WEB", "db", "consul"))
        assert error.startswith(
            f'registry_service_sources: 4 skipped: {"".join(in_use)}service "invalid": '
        )
        await agent.http.put("/v1/agent/service/register", json={"Name": "db"})
        await other.give([SourcedService(name="other")])
        await mine.give([])
        await shows(agent, web="", db="", other="passing")


async def test_invalid_services_are_named_and_do_not_block_the_list() -> None:
    source = Source()
    wrong: Any = "zap"
    async with agent_in_process({"mine": source}) as agent:
        await source.give([WEB])
        invalid = [
            SourcedService(name="web", port=70000),
            SourcedService(name="status", status=wrong),
            SourcedService(name="check", check=wrong),
        ]
        await source.give([*invalid, DB, *[SourcedService(name="DB")] * 3])
        await until(lambda: agent.report("mine")["Errors"])
        await shows(agent, web="passing", db="warning")
        _, error = (await agent.http.get("/v1/agent/plugins")).text.split("6 skipped")
        named = [error.count(each) for each in (".port", ".status", ".check", "listed twice")]
        assert (named, len(source.starts)) == ([1, 1, 1, 2], 1)


@pytest.mark.parametrize("failure", [OSError("no answer"), None, [WEB, "db"], [DB] * 4097])
async def test_a_failing_source_keeps_its_list(
    failure: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.plugins.supervisor.PAUSE_S_FIRST", 0.001)
    source = Source()
    async with agent_in_process({"mine": source}) as agent:
        await source.give([WEB])
        await source.give(failure)
        await until(lambda: len(source.starts) == 2)
        assert source.starts == [[], [WEB]]
        await shows(agent, web="passing")
        assert agent.report("mine")["ErrorCount"] == 1


async def test_the_services_go_with_the_settings() -> None:
    source = SourceWithSettings()
    async with agent_in_process({"mine": source}) as agent:
        for _ in range(2):
            agent.write_config("mine.json", {"plugins": {"settings": {"mine": {"url": "u"}}}})
            await agent.http.put("/v1/agent/reload")
            await source.give([WEB])
            await shows(agent, web="passing")
            source.starts.clear()
            agent.write_config("mine.json", {})
            await agent.http.put("/v1/agent/reload")
            await shows(agent)


@pytest.mark.slow
async def test_a_restart_keeps_the_list_unless_the_plugin_is_gone(tmp_path: Path) -> None:
    def started(**plugins: Source) -> AbstractAsyncContextManager[InProcessAgent]:
        return agent_in_process(plugins, arguments=("-server", "-bootstrap"), data_dir=tmp_path)

    async with started(mine=(mine := Source()), other=(other := Source())) as agent:
        await mine.give([WEB])
        await other.give([DB])
        await shows(agent, web="passing", db="warning")
    async with started(other=(other := Source())) as agent:
        await shows(agent, db="warning")
        await until(lambda: other.starts == [[DB]])
