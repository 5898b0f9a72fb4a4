"""Streams of health from a real agent, read by the reference client of gRPC.

Messages are written and read here by their field numbers, without the bridge's schema.
"""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc  # type: ignore[import-untyped]
import pytest
import registry_consul_move
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet
from registry_consul_move.bridge.grpc import subscription, transport
from registry_consul_move.bridge.port import Kind

from support.access.authorities import VERIFY, FileAuthority
from support.access.guarded import AS_ROOT, ROOT, Guarded, guarded_agent, rules
from support.from_consul.bridge_calls import FULL_PROXY

pytestmark = pytest.mark.slow

SUBSCRIBE = "/subscribe.StateChangeSubscription/Subscribe"
TRANSFER = "/hashicorp.consul.internal.operator.OperatorService/TransferLeader"


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def message(fields: dict[int, Any]) -> bytes:
    data = b""
    for number, value in fields.items():
        if isinstance(value, int):
            data += varint(number << 3) + varint(value)
        else:
            content = message(value) if isinstance(value, dict) else value.encode()
            data += varint(number << 3 | 2) + varint(len(content)) + content
    return data


def at(data: bytes, number: int, *deeper: int) -> list[Any]:
    """Return the values at a path of field numbers."""
    found = [f.data for f in UnknownFieldSet(Empty.FromString(data)) if f.field_number == number]
    return [value for each in found for value in at(each, *deeper)] if deeper else found


class View:
    """Keeps the list of a stream, by the rules of Consul's client."""

    def __init__(self, call: Any, index: int) -> None:
        self.call = call
        self.index = index
        self.instances: dict[str, bytes] = {"of/another server": b""} if index else {}
        self.events = 0

    async def next(self) -> set[str]:
        """Apply a snapshot or one later event, and return each instance as NODE/ID."""
        event = await self.call.read()
        if at(event, 3):
            assert self.index, "only a resumed stream may begin with a reset"
            self.instances = {}
            self.index = 0
        for change in at(event, 4, 1, 10):
            self.events += 1
            key = b"/".join(at(change, 2, 1, 2) + at(change, 2, 2, 2)).decode()
            if at(change, 1):
                del self.instances[key]
            else:
                (self.instances[key],) = at(change, 2)
        if not self.index and not at(event, 2):
            return await self.next()
        self.index = sum(at(event, 1))
        return set(self.instances)


async def error_of(call: Any) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call.read()
    return f"{caught.value.code().name}: {caught.value.details()}"


@dataclass
class Scene:
    server: Guarded
    channel: Any

    def call(self, body: bytes, path: str = SUBSCRIBE, token: str = "") -> Any:
        metadata = [("x-consul-token", token)]
        return self.channel.unary_stream(path)(body, timeout=25, metadata=metadata)

    def view(
        self, name: str = "web", token: str = ROOT, index: int = 0, topic: int = 1, dc: str = "dc1"
    ) -> View:
        return View(self.call(message({1: topic, 3: token, 4: index, 5: dc, 10: {1: name}})), index)


@asynccontextmanager
async def channel_to(port: int, tls: ssl.SSLContext) -> AsyncIterator[Any]:
    """grpcio cannot send Consul's first bytes, so a relay does."""
    accepted: list[asyncio.StreamWriter] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)
        writer.transport.abort()
        with suppress(OSError):
            await writer.wait_closed()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        accepted.append(writer)
        replies, requests = await asyncio.open_connection("127.0.0.1", port)
        requests.write(bytes([Kind.TLS]))
        await requests.start_tls(tls, server_hostname="server.dc1.consul")
        requests.write(bytes([Kind.GRPC]))
        await asyncio.gather(copy(reader, requests), copy(replies, writer))

    async with (
        asyncio.TaskGroup() as tasks,
        await asyncio.start_server(lambda *s: tasks.create_task(relay(*s)), "127.0.0.1") as near,
    ):
        target = f"127.0.0.1:{near.sockets[0].getsockname()[1]}"
        options = [("grpc.enable_http_proxy", 0), ("grpc.http2.bdp_probe", 0)]
        async with grpc.aio.insecure_channel(target, options) as channel:
            yield channel
        for writer in accepted:  # grpcio keeps a connection until its calls are garbage
            writer.close()


@pytest.fixture
async def scene(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> AsyncIterator[Scene]:
    monkeypatch.setattr(subscription, "RETRY_S", 0)
    authority = FileAuthority(tmp_path)
    keys = authority.issue()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(authority.file)
    tls.load_cert_chain(keys["cert_file"], keys["key_file"])
    async with (
        guarded_agent(
            {"consul-move": registry_consul_move},
            selection={"settings": {"consul-move": {"bridge": True}}},
            tls={"internal_rpc": VERIFY | keys},
            performance={"rpc_hold_timeout": "2s"},
        ) as server,
        channel_to(server.ports.server, tls) as channel,
    ):
        await server.register("a", "web")
        yield Scene(server, channel)
    assert not [each for each in caplog.get_records("call") if each.exc_info]


async def test_a_snapshot_and_then_each_change(scene: Scene) -> None:
    server = scene.server
    view = scene.view()
    assert await view.next() == {"a/web"}
    node_id = "11111111-2222-3333-4444-555555555555"
    await server.register("b", "web", ID=node_id)
    assert (await view.next(), view.events) == ({"a/web", "b/web"}, 2)
    await server.register("b", "web", ID=node_id, Service=None, Check={"Name": "disk"})
    await view.next()
    assert sorted(at(view.instances["b/web"], 3, 4)) == [b"critical", b"passing"]
    await server.ok("PUT catalog/deregister", body={"Node": "a"})
    assert await view.next() == {"b/web"}
    await server.register("renamed", "web", ID=node_id)
    assert await view.next() == {"renamed/web"}
    await server.ok("PUT catalog/deregister", body={"Node": "renamed", "ServiceID": "web"})
    assert await view.next() == set()
    await server.register("c", "web")
    assert await view.next() == {"c/web"}
    assert (
        str(view.index) == (await server.send("GET health/service/web")).headers["x-consul-index"]
    )


async def test_resuming_at_any_index_and_a_restore(scene: Scene) -> None:
    server = scene.server
    first = scene.view()
    await first.next()
    saved = (await server.send("GET snapshot")).content
    views = [scene.view(index=index) for index in (1, first.index - 1, 1 << 60)]
    views.append(View(scene.call(message({1: 1, 2: "web", 3: ROOT})), 0))  # as Consul 1.10 asks
    assert [(await each.next(), each.index) for each in views] == [({"a/web"}, first.index)] * 4
    await server.register("b", "web")
    assert [await each.next() for each in views] == [{"a/web", "b/web"}] * 4
    before = views[0].index
    await server.http.put("/v1/snapshot", content=saved, headers=AS_ROOT)
    assert [await each.next() for each in views] == [{"a/web"}] * 4
    assert views[0].index > before


@pytest.mark.essential
async def test_a_current_list_is_reset_only_if_the_token_may_see_less(scene: Scene) -> None:
    """From a reset to the end of its snapshot, a client answers with an empty list."""
    server = scene.server
    await server.register("b", "web")
    await (first := scene.view()).next()
    kept = scene.view(index=first.index)
    assert (await kept.next(), kept.index) == ({"a/web", "b/web", "of/another server"}, first.index)
    token = await server.token(service=":read", node="a:read")
    assert await scene.view(token=token, index=first.index).next() == {"a/web"}
    await (anonymous := scene.view(token="")).next()
    assert await scene.view(token="", index=anonymous.index).next() == set()
    await server.ok("PUT catalog/deregister", body={"Node": "a"})
    assert "a/web" not in await kept.next()


@pytest.mark.essential
async def test_the_token_decides(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    server = scene.server
    await server.register("b", "web")
    assert await scene.view(token="").next() == set()
    assert await error_of(scene.view(token="none").call) == "PERMISSION_DENIED: ACL not found"
    issued = await server.issue(rules(service=":read", node="a:read"))
    assert await (view := scene.view(token=issued.secret)).next() == {"a/web"}
    await server.ok(f"DELETE acl/token/{issued.accessor}")
    assert await error_of(view.call) == "PERMISSION_DENIED: ACL not found"

    monkeypatch.setattr(subscription, "WAIT_S", 0.05)
    token = await server.token(service=":read", node="a:read")
    assert await (view := scene.view(token=token)).next() == {"a/web"}
    await server.change(token, service=":read", node="b:read")
    assert await view.next() == {"b/web"}


async def test_streams_end_when_consul_takes_over(scene: Scene) -> None:
    await (view := scene.view()).next()
    for stage in ("frozen", "handed-over"):
        await scene.server.ok(f"PUT operator/freeze?stage={stage}")
    assert "UNAVAILABLE: No cluster leader" in await error_of(view.call)


async def test_fields(scene: Scene) -> None:
    await scene.server.ok("PUT catalog/register", body=FULL_PROXY)
    view = scene.view(topic=2)
    assert await view.next() == {"full/proxy"}
    expected = {
        (1, 3): [b"10.0.0.9"],
        (1, 6, 1): [b"rack"],
        (2, 4): [b"v1", "ü".encode()],
        (2, 5): [b"10.1.2.3"],
        (2, 7): [80],
        (2, 8, 1): [3],
        (2, 11, 6, 3): [b"db"],
        (2, 14, 2): [view.index],
        (2, 15, 2, 2): [81],
        (3, 10, 3, 1): [b"A"],
        (3, 10, 6): [message({1: 60, 2: 500_000_000})],
    }
    assert {path: at(view.instances["full/proxy"], *path) for path in expected} == expected
    for number, odd in enumerate(
        (
            {"Config": json.loads('{"a":' * 90 + "null" + "}" * 90)},
            {"Config": {"a": 1 << 63, "b": [None, [], {}]}, "LocalServicePort": -(1 << 40)},
            {"Expose": {"Paths": None}, "Upstreams": None},
        )
    ):
        service = {"Kind": "connect-proxy", "Service": "odd", "Port": 1}
        service["Proxy"] = {"DestinationServiceName": "web", **odd}
        service |= {"Tags": [None], "Meta": {"a": None}}
        check = {"Name": "c", "Definition": {"Header": {"A": [], "B": [None]}, "TTL": 1500}}
        await scene.server.register(f"n{number}", "odd", Service=service, Check=check)
        assert f"n{number}/odd" in await view.next()


async def test_a_change_beyond_the_window_and_a_batch(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscription, "BATCH_BYTES_MAX", 100_000)
    await scene.server.register("a", "web", Service={"Service": "web", "ID": "2"})
    await (view := scene.view()).next()
    before = view.index
    checks = [{"Name": str(number), "Output": "x" * 4000} for number in range(40)]
    await scene.server.register("a", "web", Checks=checks)
    assert (len(await view.next()), view.index) == (2, before)
    await view.next()
    assert view.index > before
    await (late := scene.view()).next()
    assert late.instances == view.instances


async def test_refusals(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    for call, error in (
        (scene.view(topic=7).call, "INVALID_ARGUMENT: only the health"),
        (scene.view("").call, "INVALID_ARGUMENT: only the health"),
        (scene.view("x" * 100_000).call, "INVALID_ARGUMENT: the request has more"),
        (scene.call(message({1: 1, 10: {1: "web", 4: "east"}})), "peer"),
        (scene.call(b"\xff"), "INVALID_ARGUMENT: the request is not valid"),
        (scene.call(b"", "/a.B/PeeringList"), "UNIMPLEMENTED: PeeringList is not served"),
        (scene.call(b"", TRANSFER), "PERMISSION_DENIED"),
        (scene.call(message({1: "s9"}), TRANSFER, ROOT), "s9 cannot lead"),
    ):
        assert error in await error_of(call)
    for index, kept in ((0, set()), (7, {"of/another server"})):
        view = scene.view(dc="far", index=index)
        assert (await view.next(), view.index) == (kept, index)
        assert await error_of(view.call) == "UNAVAILABLE: No path to datacenter"
    monkeypatch.setattr(transport, "STREAMS_MAX", 1)
    await (view := scene.view()).next()
    assert "RESOURCE_EXHAUSTED" in await error_of(scene.view().call)
