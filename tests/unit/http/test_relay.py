"""`context.http`: the requests that a plugin makes for its clients."""

import asyncio
import json
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from registry.http.api import ApiResponse
from registry.http.responses.encoder import format_body
from registry.plugin_api import RelayedRequest, RelayedResponse
from registry.runtime.pacing import pacer
from registry.testing.in_process import agent_in_process
from registry.values.acl import ANONYMOUS_ACCESSOR
from support.plugins.plugin_context import ContextKeeper

MASTER = "11111111-2222-3333-4444-555555555555"
CLIENT = "192.0.2.7"


def elsewhere(work: Callable[[], Awaitable[Any]]) -> Awaitable[Any]:
    """Run on another event loop, as a plugin does."""

    async def run() -> Any:
        return await work()

    return asyncio.to_thread(asyncio.run, run())


def audited(directory: Path) -> list[Any]:
    lines = [line for path in directory.iterdir() for line in path.read_text().splitlines()]
    return [json.loads(line)["payload"] for line in lines if CLIENT in line]


async def test_an_empty_token_is_anonymous(tmp_path: Path) -> None:
    tokens = dict.fromkeys(("master", "default", "agent", "plugins"), MASTER)
    sink = {"type": "file", "format": "json", "path": str(tmp_path / "audit.json")}
    config = {
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        "audit": {"enabled": True, "sink": {"file": sink}},
    }
    async with agent_in_process({"keeper": (keeper := ContextKeeper())}, config=config) as agent:
        assert (await agent.http.put("/v1/kv/a", content=b"1")).status_code == 200
        for _ in range(3):  # now the default token's response is cached
            assert (await agent.http.get("/v1/kv/a")).status_code == 200
        for token, status in (("", 403), ("unknown", 403), (MASTER, 200)):
            request = RelayedRequest("GET", "/v1/kv/a", token=token, client=CLIENT)
            assert (await keeper.context.http.send(request)).status == status
    assert audited(tmp_path)[0]["auth"] == {"accessor_id": ANONYMOUS_ACCESSOR}


async def test_only_agents_pass_the_rules_of_the_port() -> None:
    rules = {"block_endpoints": ["/v1/kv/secret"], "allow_write_http_from": ["127.0.0.0/8"]}
    keeper = ContextKeeper()
    async with agent_in_process({"keeper": keeper}, config={"http_config": rules}) as agent:
        for method, path in (("PUT", "a"), ("PUT", "secret"), *[("GET", "secret")] * 3):
            for is_from_agent, status in ((False, 403), (True, 200)):
                request = RelayedRequest(
                    method, f"/v1/kv/{path}", client=CLIENT, is_from_agent=is_from_agent
                )
                assert (await keeper.context.http.send(request)).status == status
        del agent.http.headers["accept-encoding"]  # as in the key of the relayed responses
        for _ in range(2):  # only the second request of a host can take the short path
            assert (await agent.http.get("/v1/kv/secret")).status_code == 403


async def test_limits_apply() -> None:

    async with agent_in_process({"keeper": (keeper := ContextKeeper())}):
        for status, request in (
            (413, RelayedRequest("PUT", "/v1/kv/a", body=bytes(600_000))),
            (414, RelayedRequest("GET", "/v1/kv/" + "a" * 70_000)),
            (431, RelayedRequest("GET", "/v1/kv/a", token="a" * 140_000)),
            (404, RelayedRequest("GET", "/v1/unknown")),
        ):
            assert (await keeper.context.http.send(request)).status == status


async def test_the_requests_of_a_client_share_a_slice_of_each_iteration(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pacer, "SLICE_S", 1e-9)
    keeper = ContextKeeper()
    async with agent_in_process({"keeper": keeper}), asyncio.TaskGroup() as tasks:

        def send(client: str) -> asyncio.Task[RelayedResponse]:
            request = RelayedRequest("GET", "/v1/unknown", client=client)
            return tasks.create_task(keeper.context.http.send(request))

        flood = [send(CLIENT) for _ in range(20)]
        other = send("192.0.2.8")
        await other
        assert not flood[-1].done()
        assert {each.status for each in await asyncio.gather(*flood)} == {404}


async def test_leaving_a_stream_ends_its_request() -> None:
    async with agent_in_process({"keeper": (keeper := ContextKeeper())}):
        before = asyncio.all_tasks()
        request = RelayedRequest("GET", "/v1/agent/monitor", [("loglevel", "err")])
        async with keeper.context.http.stream(request) as (response, _):
            assert response.status == 200
            (task,) = (each for each in asyncio.all_tasks() - before if "_pump" in repr(each))
        await asyncio.wait([task])
        assert task.cancelled()


async def test_streams_from_another_event_loop() -> None:
    async with agent_in_process({"keeper": (keeper := ContextKeeper())}) as agent:
        http = keeper.context.http
        await agent.http.put("/v1/kv/a", content=b"saved")

        async def save() -> bytes:
            async with http.stream(RelayedRequest("GET", "/v1/snapshot")) as (response, parts):
                assert int(response.headers["x-consul-index"])
                return b"".join([part async for part in parts])

        archive = await elsewhere(save)
        await agent.http.put("/v1/kv/a", content=b"later")

        async def parts() -> AsyncIterator[bytes]:
            yield archive[:100]
            yield archive[100:]

        restore = RelayedRequest("PUT", "/v1/snapshot", body=parts())
        assert (await elsewhere(lambda: http.send(restore))).status == 200
        assert (await agent.http.get("/v1/kv/a?raw")).content == b"saved"


@pytest.mark.parametrize("pretty", [False, True])
async def test_the_parts_of_a_long_list_have_whole_items(pretty: bool) -> None:
    items = [{"Key": f"],{number}", "Value": "A" * 100_000} for number in range(10)]
    response = ApiResponse(pieces=deque(json.dumps([item]).encode() for item in items))
    await format_body(response, pretty, gzip=False)
    parts = list(response.pieces or ())
    assert len(parts) > 2
    assert list(RelayedResponse(200, {}, parts).items()) == items


@pytest.mark.parametrize("parts", [[b"[1,2]"], [b"[1", b",2", b"]"], [b"[\n1", b",\n2\n]\n"]])
def test_where_parts_may_end(parts: list[bytes]) -> None:
    assert list(RelayedResponse(200, {}, parts).items()) == [1, 2]
