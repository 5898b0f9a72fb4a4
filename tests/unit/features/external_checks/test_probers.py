"""External checks on agents with access control, against real targets."""

import asyncio
import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from registry.agent.outbound.dialer import Dialer
from registry.calls.base import with_token
from registry.calls.state import QueryCall
from registry.errors import PermissionDenied
from registry.features.external_checks import definitions, dispatcher, prober
from registry.features.external_checks.calls import BATCH_MAX, OUTPUT_MAX, HeartbeatCall, Result
from registry.state.base import ReadOptions
from registry.state.catalog.health import NodeChecks
from support.access.guarded import ACL, AS_ROOT, ROOT, Guarded, guarded_agent
from support.timing.waiting import until

LIST = "internal/ui/external-checks"
ASSIGN = "PUT kv/consul-esm/agents/consul-esm"
HERE = ["127.0.0.1/32"]
PASSWORD = "Bearer of-the-database"


@pytest.fixture(autouse=True)
def quick_probers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prober, "HEARTBEAT_S", 0.05)
    monkeypatch.setattr(definitions, "INTERVAL_NS_DEFAULT", 200_000_000)
    monkeypatch.setattr(definitions, "CHECK_INTERVAL_NS_MIN", 0)
    monkeypatch.setattr(dispatcher, "DEREGISTER_TICKS_MIN", 1)


class Target:
    """An HTTP server whose text changes with each request."""

    def __init__(self) -> None:
        self.port = 0
        self.status = 200
        self.requests: list[str] = []

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            self.requests.append(request := (await reader.readuntil(b"\r\n\r\n")).decode())
            if "/hang" in request:
                await reader.read()
            status = 302 if "/away" in request else self.status
            head = f"HTTP/1.0 {status} X\r\nLocation: http://127.0.0.2:{self.port}/"
            writer.write(f"{head}\r\n\r\nup {len(self.requests)}".encode())

    async def after(self, count: int) -> None:
        wanted = len(self.requests) + count
        await until(lambda: len(self.requests) >= wanted)


@asynccontextmanager
async def serving() -> AsyncIterator[Target]:
    target = Target()
    with closing(await asyncio.start_server(target.answer, "127.0.0.1")) as server:
        target.port = server.sockets[0].getsockname()[1]
        yield target


@asynccontextmanager
async def serving_grpc() -> AsyncIterator[int]:
    async def check(request: bytes, context: object) -> bytes:
        return b"\x08\x01"

    methods: Any = {"Check": grpc.unary_unary_rpc_method_handler(check)}
    handler = grpc.method_handlers_generic_handler("grpc.health.v1.Health", methods)
    server = grpc.aio.server(handlers=[handler])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield port
    finally:
        await server.stop(None)


async def register(agent: Guarded, status: str, name: str = "db", /, **checks: object) -> list[str]:
    """Register a node and a service with these definitions, and return the warnings."""
    body = {
        "Node": name,
        "Address": "10.0.0.1",
        "NodeMeta": {"external-node": "true"} if name == "db" else {},
        "Service": {"Service": name},
        "Checks": [
            {"Name": check, "ServiceID": name, "Status": status, "Definition": definition}
            for check, definition in checks.items()
        ],
    }
    answer = await agent.send("PUT catalog/register", body=body)
    assert answer.json() is True
    return answer.headers.get_list("X-Registry-Warning")


async def becomes(agent: Guarded, name: str = "db", /, **statuses: str) -> None:
    await agent.until(
        f"health/node/{name}",
        lambda found: statuses.items() <= {(each["CheckID"], each["Status"]) for each in found},
    )


@pytest.mark.slow
async def test_a_definition_that_is_not_run_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    async with guarded_agent(tokens={"agent": ROOT, "dns": ROOT}) as agent:
        script, tcp = await register(
            agent,
            "passing",
            tcp={"TCP": "10.0.0.1:5432"},
            script={"ScriptArgs": ["true"]},
            plain={},
        )
        assert tcp.startswith('check "tcp" is not run: there is no prober')
        assert script.endswith("only HTTP, TCP and gRPC checks run without an agent")
        check = {
            "Node": "db",
            "CheckID": "é\r\n",
            "Status": "passing",
            "Definition": {"TCP": "a:1"},
        }
        answer = await agent.send("PUT txn", body=[{"Check": {"Verb": "set", "Check": check}}])
        assert answer.headers["X-Registry-Warning"].startswith(r'check "\xe9\r\n" is not run')
        for command in (["status"], ["why", "db"]):
            assert await agent.run_command(ROOT, *command) == 3
            assert "not run: there is no prober" in capsys.readouterr().out
        assert await agent.ok(f"GET {LIST}", await agent.token(service=":read")) == []
        of_nodes = await agent.token(node=":read")
        assert [each["Service"] for each in await agent.ok(f"GET {LIST}", of_nodes)] == [""]
        assert await agent.ok(f"GET {LIST}?service=db", of_nodes) == []
        await agent.ok("PUT catalog/deregister", body={"Node": "db"})
        await agent.until(LIST, lambda found: not found)


@pytest.mark.parametrize("acl", [{}, {"default_policy": "allow"}, {"mode": "observe"}])
async def test_an_ordinary_agent_gets_no_job_and_no_credentials(acl: dict[str, str]) -> None:
    async with guarded_agent(acl=ACL | acl) as agent, agent.rpc() as rpc:
        secret = {"HTTP": "http://a:of-the-database@db/", "Header": {"Authorization": [PASSWORD]}}
        await register(agent, "passing", http=secret)
        wide = await agent.token(node=":write", service=":write", operator="write")
        for token in ("", wide):
            with pytest.raises(PermissionDenied, match="a prober needs the rule"):
                await HeartbeatCall(node="n1").send(with_token(rpc, token))
        read = QueryCall(query=NodeChecks(node="db"), options=ReadOptions())
        rows = repr(await read.send(with_token(rpc, wide)))
        assert "Authorization" in rows
        assert "of-the-database" not in rows
        if not acl:
            token = await agent.token(node="=n1:write", service="=_external-checks:write")
            results = enumerate([Result("passing", "\U0001f600" * OUTPUT_MAX)] * BATCH_MAX)
            largest = HeartbeatCall(node="n1", results=tuple(results))
            assert (await largest.send(with_token(rpc, token))).is_reset
            with pytest.raises(PermissionDenied):
                await HeartbeatCall(node="n2").send(with_token(rpc, token))


@pytest.mark.slow
async def test_each_kind_follows_its_target_and_only_changes_are_written() -> None:
    async with guarded_agent(external_check_cidrs=HERE) as agent:
        async with serving() as target, serving_grpc() as port:
            url = f"http://{target.address}/"
            kinds = {
                "http": {"HTTP": url, "ExpectText": "up"},
                "tcp": {"TCP": target.address},
                "grpc": {"GRPC": f"localhost:{port}"},
            }
            await register(agent, "critical", **kinds)
            text = {"HTTP": url, "ExpectText": "down"}
            code = {"HTTP": url, "ExpectStatus": [401]}
            await register(agent, "passing", text=text, code=code)
            await becomes(
                agent, **dict.fromkeys(kinds, "passing"), text="critical", code="critical"
            )
            before = await agent.ok("GET health/node/db")
            await register(agent, "", **kinds)
            await register(agent, "passing", text=text)
            write = {"Verb": "set", "Check": before[0] | {"Status": "warning"}}
            await agent.ok("PUT txn", body=[{"Check": write}])
            await target.after(9)
            assert await agent.ok("GET health/node/db") == before
            await register(agent, "", tcp={"TCP": target.address, "Timeout": "20s"})
            assert (await agent.ok("GET health/node/db?filter=Name==tcp"))[0]["Status"] == "passing"
            target.status = 401
            await becomes(agent, http="critical", code="passing")
        await becomes(agent, tcp="critical", grpc="critical")
        await register(
            agent, "passing", tcp={"TCP": target.address, "DeregisterCriticalServiceAfter": "1s"}
        )
        await agent.until("catalog/service/db", lambda found: not found)


@pytest.mark.slow
async def test_no_probe_leaves_the_listed_networks() -> None:
    async with serving() as target, guarded_agent(external_check_cidrs=HERE) as agent:
        name = "2130706434:1"  # resolves to 127.0.0.2
        await register(
            agent,
            "passing",
            redirect={"HTTP": f"http://{target.address}/away"},
            http={"HTTP": f"http://{name}/"},
            tcp={"TCP": name},
            grpc={"GRPC": name},
        )
        refusal = "each prober refuses it: address not allowed: 127.0.0.2"
        await agent.until(LIST, lambda found: [each["Problem"] for each in found] == [refusal] * 4)
        assert len(await agent.ok("GET health/service/db?passing")) == 1


@pytest.mark.slow
async def test_credentials_outlast_a_write_back_and_a_restore_but_not_a_new_target() -> None:
    async with serving() as target, guarded_agent(external_check_cidrs=HERE) as agent:
        for password in ("old", PASSWORD):
            given = {"HTTP": f"http://{target.address}/", "Header": {"Authorization": [password]}}
            await register(agent, "passing", http=given)
            await until(lambda password=password: f": {password}" in "".join(target.requests))  # type: ignore[misc]
        shown = (await agent.ok("GET health/node/db"))[0]["Definition"]
        await register(agent, "critical", http=shown)
        snapshot = (await agent.send("GET snapshot")).content
        await register(agent, "passing", http=shown | {"HTTP": f"http://{target.address}/thief"})
        await until(lambda: "/thief" in target.requests[-1])
        await agent.ok("PUT catalog/deregister", body={"Node": "db"})
        assert (await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).is_success
        await until(lambda: PASSWORD in target.requests[-1])
        assert not any("/thief" in each and PASSWORD in each for each in target.requests)


@pytest.mark.slow
async def test_the_nodes_of_consul_esm_are_left_to_it_while_it_passes() -> None:
    async with serving() as target, guarded_agent(external_check_cidrs=HERE) as agent:
        await register(agent, "passing", "consul-esm", ttl={})
        await agent.ok(ASSIGN, body={"Nodes": ["db"], "Probes": ["nas"]})
        assert await register(agent, "critical", tcp={"TCP": target.address}) == []
        await register(agent, "critical", "cache", tcp={"TCP": target.address})
        await becomes(agent, "cache", tcp="passing")
        assert await agent.ok(f"GET {LIST}?service=db") == []
        await agent.register(
            "nas", "nas", NodeMeta={"external-node": "true", "external-probe": "true"}
        )
        assert "pings" not in str(await agent.ok(f"GET {LIST}"))
        await register(agent, "critical", "consul-esm", ttl={})
        await becomes(agent, tcp="passing")
        await agent.until(f"{LIST}?service=nas", lambda found: "sends pings" in str(found))


async def test_consul_esm_has_only_assigned_checks_that_it_understands(agent: Guarded) -> None:
    await register(agent, "passing", "consul-esm", ttl={})
    plain = {"HTTP": "http://db/"}
    assert await register(agent, "passing", body=plain)
    await agent.ok(ASSIGN, body={"Nodes": ["db"], "Probes": None})
    for name, more, status in (
        ("body", {"Body": "a"}, "critical"),
        ("text", {"ExpectText": "up"}, "passing"),
        ("code", {"ExpectStatus": [401]}, "passing"),
    ):
        warnings = await register(agent, "passing", **{name: plain | more})
        assert bool(warnings) == (name != "body")
        (read,) = await agent.ok(path := f"GET health/node/db?filter=Name=={name}")
        back = read | {"Definition": plain, "Status": "critical"}
        await agent.ok("PUT txn", body=[{"Check": {"Verb": "cas", "Check": back}}])
        (after,) = await agent.ok(path)
        assert (after["Definition"], after["Status"]) == (read["Definition"], status)
    await agent.ok("DELETE kv/consul-esm?recurse")
    assert await register(agent, "passing", body=plain)


async def test_only_a_token_for_consul_esm_reads_credentials(agent: Guarded) -> None:
    async def shown(token: str) -> int:
        return str(await agent.ok("GET health/state/any", token)).count("of-the-database")

    secret = {"HTTP": "http://a:of-the-database@db/", "Header": {"Authorization": [PASSWORD]}}
    await register(agent, "passing", http=secret)
    wide = await agent.token(node=":write", service=":write")
    assert await shown(wide) == 0
    await register(agent, "passing", "consul-esm", ttl={})
    assert await shown(wide) == await shown(ROOT) == 2
    for node, service in ((":read", ":write"), (":write", ":read"), (":write", "=db:write")):
        assert await shown(await agent.token(node=node, service=service)) == 0


@pytest.mark.slow
async def test_targets_that_hang_leave_room_for_other_services(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("registry.runtime.open_files.outgoing_max", lambda purpose: 8)
    async with serving() as target, guarded_agent(external_check_cidrs=HERE) as agent:
        hang = {"HTTP": f"http://{target.address}/hang", "Timeout": "1h"}
        await register(agent, "passing", "hostile", **{f"c{n}": hang for n in range(24)})
        await until(lambda: target.requests)
        await register(agent, "critical", http={"HTTP": f"http://{target.address}/"})
        await until(lambda: sum("/hang" not in each for each in target.requests) > 2)


@asynccontextmanager
async def client_prober(server: Guarded, root: Path, name: str, cidr: str) -> AsyncIterator[None]:
    token = await server.token(node=f"={name}:write", service="=_external-checks:write")
    async with guarded_agent(
        arguments=(),
        data_dir=root / name,
        node_name=name,
        retry_join=[f"127.0.0.1:{server.ports.serf_lan}"],
        acl=ACL | {"tokens": {"agent": token}},
        external_check_cidrs=[cidr],
    ):
        yield


@pytest.mark.slow
async def test_probers_with_small_tokens_confirm_and_replace_each_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = Dialer.connect
    is_cut = True

    async def connect_unless_cut(dialer: Dialer, *arguments: Any) -> Any:
        if is_cut and dialer.networks and dialer.networks.allows("127.0.0.2"):
            raise OSError(errno.ENETUNREACH, "")
        return await connect(dialer, *arguments)

    monkeypatch.setattr(Dialer, "connect", connect_unless_cut)
    names = [f"c{number}" for number in range(8)]
    async with (
        serving() as target,
        guarded_agent() as server,
        client_prober(server, tmp_path, "cut", "127.0.0.0/8"),
    ):
        async with client_prober(server, tmp_path, "good", HERE[0]):
            await register(
                server, "critical", **{n: {"HTTP": f"http://{target.address}/"} for n in names}
            )
            await becomes(server, **dict.fromkeys(names, "passing"))
            both = {"cut": "critical", "good": "passing"}
            await server.until(
                f"{LIST}?service=db", lambda found: both in [each["Probers"] for each in found]
            )
            is_cut = False
        target.status = 429
        await becomes(server, **dict.fromkeys(names, "warning"))
