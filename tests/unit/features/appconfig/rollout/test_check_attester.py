"""Agents confirm that checks have run, through whole agents with access control."""

import asyncio
from typing import Any

import pytest

from registry.agent.checks import scheduler
from registry.calls.base import Call, with_token
from registry.calls.state import CommandCall, QueryCall
from registry.errors import PermissionDenied
from registry.features.appconfig.rollout.check_attester import Attester
from registry.features.appconfig.rollout.check_confirmations import AskedChecks, ConfirmChecks
from registry.state.base import ReadOptions
from support.access.configured import get, release
from support.access.guarded import ROOT, Guarded
from support.timing.waiting import until


async def release_web(agent: Guarded) -> None:
    await release(agent, {"web/default.yaml": "pool: 1"})


pytestmark = pytest.mark.agent(tokens={}, prepare=release_web)  # its own token has no rights


async def try_on_instance(agent: Guarded, bake: str, **check: object) -> None:
    service = {"Name": "web", "ID": "w1", "Check": {"Status": "passing", **check}}
    await agent.ok("PUT agent/service/register", await agent.token(service="web:write"), service)
    await agent.ok("PUT appconfig/web/running", body={"Instance": "w1", "Release": 1})
    await release(agent, {"web/default.yaml": "pool: 2"}, Rollout={"Steps": ["all"], "Bake": bake})

    async def is_taken() -> bool:
        return bool((await get(agent, "web?instance=w1")).json()["pool"] == 2)

    await until(is_taken, "the instance gets the release")
    await agent.ok("PUT appconfig/web/running", body={"Instance": "w1", "Release": 2})


async def test_a_check_with_a_long_interval_runs_early(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scheduler, "EARLY_RUN_S", 0.05)

    async def is_promoted() -> bool:
        return bool((await agent.ok("GET release/rollout/web"))["State"] == "promoted")

    async with await asyncio.start_server(lambda _, out: out.close(), "127.0.0.1", 0) as program:
        port = program.sockets[0].getsockname()[1]
        await try_on_instance(agent, "1ms", TCP=f"127.0.0.1:{port}", Interval="1h")
        await until(is_promoted, "the release is promoted")


async def test_only_a_writer_of_the_service_confirms_and_only_what_is_asked(agent: Guarded) -> None:
    async def ask(call: Call[Any], token: str) -> Any:
        async with agent.rpc() as connection:
            (answer,) = await asyncio.gather(
                call.send(with_token(connection, token)), return_exceptions=True
            )
        return answer

    async def asked() -> list[int]:
        found = await ask(QueryCall(query=AskedChecks(node="test-node"), options=ReadOptions()), "")
        return [index for _, index in found.value]

    async def confirm(token: str, service: str, index: int) -> Any:
        command = ConfirmChecks(node="test-node", service=service, instances=(("w1", index),))
        return await ask(CommandCall(command=command), token)

    await try_on_instance(agent, "1h", TTL="1h")
    (index,) = await asked()
    stranger = await agent.token(service=":write =web:read", node=":write", key=":write")
    assert isinstance(await confirm(stranger, "web", index), PermissionDenied)
    assert await confirm(stranger, "other", index) is None
    assert await confirm(ROOT, "web", index - 1) is None
    assert await asked() == [index]

    async def beats() -> bool:
        await agent.ok("PUT agent/check/pass/service:w1")
        return not await asked()

    await until(beats, "the confirmation")


async def test_an_agent_listens_once_and_only_while_a_service_has_a_check(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    events: list[str] = []

    async def listen(_: Attester) -> None:
        events.append("begin")
        try:
            await asyncio.Event().wait()
        finally:
            events.append("end")

    monkeypatch.setattr(Attester, "_listen", listen)
    await agent.ok("PUT agent/service/register", body={"Name": "plain"})
    await agent.ok("PUT agent/check/register", body={"Name": "disk", "TTL": "1h"})
    assert not events
    for name in "ab":
        await agent.ok("PUT agent/service/register", body={"Name": name, "Check": {"TTL": "1h"}})
    for name in "ab":
        await agent.ok(f"PUT agent/service/deregister/{name}")
    await until(lambda: events == ["begin", "end"])
