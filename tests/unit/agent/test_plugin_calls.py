"""A plugin calls its own handler on a server. The server checks permissions, size and time."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from registry.agent.plugin_calls import PluginCall, PluginLeaderCall, PluginMessage
from registry.calls.base import with_token
from registry.errors import (
    NotFound,
    NotLeader,
    PermissionDenied,
    PluginError,
    Rejected,
    TokenNotFound,
    TooLarge,
)
from registry.hooks import CallHandler, PluginContext, hookimpl
from registry.plugins import calls
from registry.testing.in_process import agent_in_process
from support.access.guarded import ACL, ROOT, guarded_agent
from support.timing.waiting import until


class Greeting(msgspec.Struct):
    text: str


class Greeter:
    def __init__(self) -> None:
        self.received: list[str] = []
        self.greet = CallHandler(
            name="greet",
            request=str,
            response=Greeting,
            answer=self.answer,
            needs=("node", "{node}", "write"),
        )
        self.manage = CallHandler(name="manage", request=str, answer=self.answer, where="server")

    @hookimpl
    def registry_calls(self) -> list[CallHandler]:
        return [self.greet, self.manage]

    @hookimpl
    async def registry_start(self, context: PluginContext) -> None:
        self.context = context

    async def answer(self, context: PluginContext, request: str, node: str) -> object:
        self.received.append(request)
        match request:
            case "refuse":
                raise Rejected("not today")
            case "deposed":
                raise NotLeader("")
            case "undeclared":
                await context.api.kv.get("a")
            case "number":
                return 5
            case "hang":
                await asyncio.Event().wait()
            case "much":
                return Greeting("x" * calls.MESSAGE_BYTES_MAX)
        return Greeting(f"{request} from {node} at {context.node_name}")


async def test_registry_calls(tmp_path: Path) -> None:
    on_server = Greeter()
    on_client = Greeter()
    no_agent_token = {**ACL, "tokens": {"master": ROOT}}
    async with guarded_agent({"mine": on_server}, acl=no_agent_token) as server:
        await on_server.context.call(on_server.manage, "as the server")
        join = (f"-join=127.0.0.1:{server.ports.serf_lan}", "-node=client")
        acl = {"enabled": True, "tokens": {"agent": await server.token(node="client:write")}}
        async with guarded_agent({"mine": on_client}, join, tmp_path, acl=acl):
            call = on_client.context.call
            greet = on_client.greet
            manage = on_client.manage
            assert await call(greet, "hello") == Greeting("hello from client at test-node")
            with pytest.raises(PermissionDenied, match=r"acl.tokens.plugins\) lacks acl:write"):
                await call(manage, "as the agent")
            with pytest.raises(PermissionDenied, match=r"plugins\) lacks key:write on '_plugins/"):
                await on_client.context.store.put("a", b"")
            with pytest.raises(PermissionDenied):
                await call(greet, "anonymous", token="")
            await call(manage, "as an operator", token=ROOT)
    assert (on_server.received, on_client.received) == (
        ["as the server", "hello", "as an operator"],
        [],
    )


async def test_a_stranger_reaches_no_handler() -> None:
    plugin = Greeter()
    async with guarded_agent({"mine": plugin}) as server, server.rpc() as rpc:
        weak = await server.token(node="mine:write")
        request = msgspec.msgpack.encode("hello")
        number_keys = msgspec.msgpack.encode(dict.fromkeys(range(2000)))
        greet = PluginMessage("mine", "greet", plugin.greet.needs, "mine", request)
        manage = replace(greet, handler="manage", needs=plugin.manage.needs)
        attempts: list[tuple[Any, str, type[Exception]]] = [
            (PluginLeaderCall(message=greet), "", PermissionDenied),
            (PluginLeaderCall(hop=1, message=greet), "", PermissionDenied),
            (PluginLeaderCall(message=greet), "guessed", TokenNotFound),
            (PluginLeaderCall(message=replace(greet, node="other")), weak, PermissionDenied),
            (PluginCall(manage), weak, PermissionDenied),
            (PluginCall(replace(manage, plugin="unknown")), weak, PermissionDenied),
            (PluginCall(replace(manage, needs=greet.needs)), weak, NotFound),
            (PluginCall(greet), weak, NotFound),  # it would run on a follower
            (PluginLeaderCall(message=replace(greet, request=b"\xc1")), weak, Rejected),
            (PluginLeaderCall(message=replace(greet, request=bytes(300_000))), weak, TooLarge),
            (PluginLeaderCall(message=replace(greet, request=number_keys)), weak, TooLarge),
        ]
        for call, token, error in attempts:
            with pytest.raises(error) as raised:
                await call.send(with_token(rpc, token))
            assert type(raised.value) is error
        assert (plugin.received, server.agent.report("mine")["Errors"]) == ([], [])
        await PluginLeaderCall(message=greet).send(with_token(rpc, weak))
        assert plugin.received == ["hello"]


async def test_a_handler_that_refuses_or_fails_runs_once(monkeypatch: pytest.MonkeyPatch) -> None:
    plugin = Greeter()
    async with agent_in_process({"mine": plugin}) as agent:
        call = plugin.context.call
        with pytest.raises(Rejected, match="not today"):
            await call(plugin.greet, "refuse")
        with pytest.raises(TooLarge):
            await call(plugin.greet, "x" * calls.MESSAGE_BYTES_MAX)
        assert agent.report("mine")["Errors"] == []
        with pytest.raises(PluginError, match="NotLeader"):
            await call(plugin.greet, "deposed")
        with pytest.raises(PluginError, match="more than 262144 bytes"):
            await call(plugin.greet, "much")
        with pytest.raises(PluginError, match="does not declare key:read"):
            await call(plugin.greet, "undeclared")
        with pytest.raises(PluginError, match="wrong response"):
            await call(plugin.greet, "number")
        assert plugin.received == ["refuse", "deposed", "much", "undeclared", "number"]
        assert agent.report("mine")["ErrorCount"] == 4
        monkeypatch.setattr(calls, "ANSWER_LIMIT_S", 0.01)
        with pytest.raises(PluginError, match="took longer"):
            await call(plugin.greet, "hang")
        await until(lambda: agent.report("mine")["Outstanding"] == 0)


@pytest.mark.parametrize(
    ("sent", "count"),
    [({("web", 200): 1}, 1), ({None: 1}, 1), ({}, 5000)],
    ids=["a tuple", "None", "many numbers in the response"],
)
async def test_the_keys_of_a_dict_need_not_be_text(sent: dict[Any, int], count: int) -> None:
    async def answer(context: PluginContext, request: dict[Any, Any], node: str) -> object:
        return request | dict.fromkeys(range(count))

    plugin = Greeter()
    plugin.greet = replace(plugin.greet, request=dict, response=dict, answer=answer)
    async with agent_in_process({"mine": plugin}):
        assert await plugin.context.call(plugin.greet, sent) == sent | dict.fromkeys(range(count))
