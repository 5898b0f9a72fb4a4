"""What a real client agent answers while its servers are away, or cut off from each other."""

import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import accumulate
from pathlib import Path
from typing import Any

import dns.message
import dns.query
import dns.rcode
import dns.reversename
import pytest

from registry.agent.views.views_file import token_digest
from registry.client import AgentUnreachable, ApiError, Client, Response, Settings
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.network.netns import NamespaceNetwork, unavailable_reason

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

ROOT = "11111111-2222-3333-4444-555555555555"
TOKENS = dict.fromkeys(("initial_management", "default"), ROOT)
ACL = {"acl": {"enabled": True, "default_policy": "deny", "tokens": TOKENS}}
SHORT_HOLD = {"performance": {"rpc_hold_timeout": "200ms"}}
PASSWORD = "hunter2-in-a-check"


def eventually(condition: Callable[[], Any], what: str) -> Any:
    """Return the first true value. An error of the API counts as false."""
    found = None

    def is_true() -> bool:
        nonlocal found
        with suppress(AgentUnreachable, ApiError):
            found = condition()
        return bool(found)

    wait_until(is_true, what, seconds=90)
    return found


def put(agent: AgentProcess, path: str, **fields: object) -> Response:
    body = json.dumps(fields).encode()
    answer: Response = eventually(lambda: agent.client.put(f"/v1/{path}", body=body), path)
    return answer


def register(server: AgentProcess, name: str, number: int) -> None:
    put(
        server,
        "catalog/register",
        Node=f"host{number}",
        Address=f"10.0.0.{number}",
        Service={"Service": name, "Tags": [f"v{number}"]},
        Check={"Name": "up", "Status": "passing", "Output": PASSWORD},
    )


def put_query(server: AgentProcess) -> str:
    body = json.dumps({"Name": "db", "Token": PASSWORD, "Service": {"Service": "web"}}).encode()
    return str(server.client.request("POST", "/v1/query", body=body).json()["ID"])


def run_locally(agent: AgentProcess, name: str) -> None:
    put(agent, "agent/service/register", Name=name, Check={"TTL": "1h", "Status": "passing"})


def dig(agent: AgentProcess, name: str) -> set[str] | str:
    question = dns.message.make_query(f"{name}.consul", "A")
    answer = dns.query.tcp(question, agent.address, 60, agent.ports["dns"])
    found = {str(record) for records in answer.answer for record in records}
    return found or dns.rcode.to_text(answer.rcode())


def cached(agent: AgentProcess, name: str, token: str = "", **more: object) -> Response:
    client = Client(Settings(address=agent.http_address, token=token))
    return client.get(f"/v1/health/service/{name}", {"cached": True, **more}, timeout=120)


def nodes(response: Response) -> list[str]:
    return [each["Node"]["Node"] for each in response.json()]


def stored(agent: AgentProcess) -> bytes:
    path = agent.data_dir / "views"
    return path.read_bytes() if path.exists() else b""


def start_alone(agent: AgentProcess) -> None:
    def starts() -> int:
        return agent.log_path.read_bytes().count(b"==> Consul agent running!")

    before = starts()
    agent.start(wait=False)
    eventually(lambda: starts() > before, "the start")


@pytest.mark.essential
def test_an_agent_gives_its_last_answers_after_a_restart(tmp_path: Path) -> None:
    config = SHORT_HOLD | {"restart_grace": "10m"}
    with AgentCluster(tmp_path, servers=1, clients=1, config=config) as cluster:
        server, agent = cluster.agents
        remote = {"10.0.0.1", "10.0.0.2"}
        own = {agent.address}
        for number in (1, 2):
            register(server, "web", number)
        run_locally(agent, "web")
        run_locally(agent, "mine")
        eventually(lambda: len(cached(server, "web").json()) == 3, "the sync")
        began_s = time.monotonic()
        eventually(lambda: dig(agent, "web.service") == remote | own, "a view")
        query_id = put_query(server)
        eventually(lambda: dig(agent, "db.query") == remote | own, "a query")
        eventually(lambda: dig(agent, f"{query_id}.query") == remote | own, "a query by its id")
        (tmp_path / "config/shop").mkdir(parents=True)
        (tmp_path / "config/shop/default.yaml").write_text("pool: 5")
        server.run("release", "apply", str(tmp_path / "config"), "-m", "first")
        eventually(lambda: agent.client.get("/v1/appconfig/shop"), "a configuration")
        eventually(lambda: dig(agent, "nothing.service") == "NXDOMAIN", "an empty view")
        eventually(lambda: b"nothing" in stored(agent), "the file")
        assert not any(each.encode() in stored(agent) for each in (PASSWORD, query_id))
        server.kill()
        eventually(lambda: cached(agent, "web").headers["age"] != "0", "an age")
        killed_s = time.monotonic()

        for end in (agent.kill, agent.stop):  # the second run is not asked
            end()
            start_alone(agent)
        passed_s = time.monotonic() - killed_s
        answer = cached(agent, "web")
        assert int(passed_s) <= int(answer.headers["age"]) <= time.monotonic() - began_s + 60
        assert dig(agent, "web.service") == dig(agent, "db.query") == remote | own
        assert dig(agent, "nothing.service") == "NXDOMAIN"
        assert b"pool" in agent.client.get("/v1/appconfig/shop").body

        assert dig(agent, "v1.web.service") == {"10.0.0.1"}  # DNS follows the whole service

        # New questions fail, also about the agent's own services.
        for name in ("mine.service", "other.service"):
            assert dig(agent, name) == "SERVFAIL"

        # Local changes wait for the servers.
        put(agent, "agent/check/fail/service:mine")
        put(agent, "agent/service/deregister/web")
        assert dig(agent, "web.service") == remote | own

        server.start()
        register(server, "mine", 3)
        eventually(lambda: dig(agent, "mine.service") == {"10.0.0.3"}, "a new question")
        eventually(lambda: dig(agent, "web.service") == remote, "the deregistration")
        eventually(lambda: PASSWORD.encode() in cached(agent, "web").body, "the server's rows")

        # With a server, stored views are replaced although no client asks for them.
        agent.stop_for_restart()
        assert b"host1" in stored(agent)
        put(server, "catalog/deregister", Node="host1")
        agent.start()
        eventually(lambda: b"host2" in (now := stored(agent)) and b"host1" not in now, "new rows")


def test_stored_reverse_lookups_win_over_recursors(tmp_path: Path) -> None:
    def names(agent: AgentProcess) -> list[str]:
        question = dns.message.make_query(dns.reversename.from_address("10.0.0.1"), "PTR")
        answer = dns.query.tcp(question, agent.address, 60, agent.ports["dns"])
        return [str(record) for records in answer.answer for record in records]

    config = {"recursors": ["127.0.0.1:1"]}
    with AgentCluster(tmp_path, servers=2, clients=1, config=config) as cluster:
        server, _, client = cluster.agents
        register(server, "web", 1)
        eventually(lambda: names(server) and names(client), "the name")
        eventually(lambda: b"host1" in stored(client), "the file")
        server.stop_for_restart()
        for each in cluster.agents[1:]:
            each.kill()
        for each in (client, server):
            start_alone(each)
            assert names(each) == ["host1.node.dc1.consul."]


@pytest.mark.essential
def test_stored_views_keep_to_their_tokens(tmp_path: Path) -> None:
    config = ACL | SHORT_HOLD | {"plugins": {"settings": {"eureka": {"services": ["*"]}}}}
    with AgentCluster(tmp_path, servers=1, clients=1, config=config) as cluster:
        server, agent = cluster.agents
        rules = 'node_prefix "" { policy = "read" } service_prefix "web" { policy = "read" }'
        put(server, "acl/policy", Name="web", Rules=rules)
        tokens = [put(server, "acl/token", Policies=[{"Name": "web"}]).json() for _ in range(2)]
        weak, revoked = (each["SecretID"] for each in tokens)
        register(server, "web", 1)
        register(server, "payroll", 2)
        eventually(lambda: dig(agent, "payroll.service") == {"10.0.0.2"}, "a view of DNS")
        eventually(lambda: cached(agent, "web", weak) and cached(agent, "web", revoked), "views")

        def records() -> list[int]:  # one for a view, and one for the permissions
            return [stored(agent).count(token_digest(each)) for each in (weak, revoked, ROOT)]

        eventually(lambda: agent.client.get("/eureka/apps"), "a route of a plugin")
        eventually(lambda: records() == [2, 2, 3], "the file")
        server.client.delete(f"/v1/acl/token/{tokens[1]['AccessorID']}")
        eventually(lambda: records() == [2, 0, 3], "the revocation")
        assert not any(each.encode() in stored(agent) for each in (weak, ROOT))
        cluster.kill()
        start_alone(agent)

        assert b"host1" in agent.client.get("/eureka/apps").body
        assert nodes(cached(agent, "web", weak)) == ["host1"]
        assert dig(agent, "payroll.service") == {"10.0.0.2"}
        for question in [("payroll", weak), ("web", revoked), ("web", "x")]:
            with pytest.raises(ApiError, match="500"):
                cached(agent, *question)

        agent.kill()
        agent.write_config("deny.json", {"acl": {"down_policy": "deny", "token_ttl": "1ms"}})
        start_alone(agent)
        assert dig(agent, "payroll.service") == "SERVFAIL"
        with pytest.raises(ApiError, match="500"):
            cached(agent, "web", weak)


@pytest.mark.essential
def test_unused_tokens_are_revalidated(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=1, clients=1, config=ACL | SHORT_HOLD) as cluster:
        server, agent = cluster.agents
        rules = 'node_prefix "" { policy = "read" } service "web" { policy = "write" }'
        policy, _ = (put(server, "acl/policy", Name=name, Rules=rules).json() for name in "ab")
        tokens = [put(server, "acl/token", Policies=[{"Name": name}]).json() for name in "bab"]
        deleted, narrowed, valid = secrets = [each["SecretID"] for each in tokens]
        register(server, "web", 1)
        run_locally(agent, "web")

        def report(token: str) -> Response:
            client = Client(Settings(address=agent.http_address, token=token))
            return client.put("/v1/agent/check/pass/service:web")

        def records() -> list[int]:
            return [stored(agent).count(token_digest(each)) for each in secrets]

        eventually(lambda: all(map(report, secrets)) and cached(agent, "web", valid), "the uses")
        eventually(lambda: records() == [1, 1, 2], "the file")
        server.client.delete(f"/v1/acl/token/{tokens[0]['AccessorID']}")
        eventually(lambda: records() == [0, 1, 2], "the end of a kept grant")
        agent.stop_for_restart()
        agent.start()
        put(server, f"acl/policy/{policy['ID']}", Name="a", Rules="")
        eventually(lambda: records() == [0, 0, 2], "the end of a stored grant")
        server.kill()

        report(valid)
        assert "host1" in nodes(cached(agent, "web", valid))
        for token in (deleted, narrowed):
            with pytest.raises(ApiError, match="403"):
                report(token)


def test_a_server_restarts_without_a_quorum(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=2, config=ACL | SHORT_HOLD) as cluster:
        server = cluster.servers[0]
        both = {"10.0.0.1", server.address}
        register(server, "web", 1)
        run_locally(server, "web")
        put(server, "drains", Service="drained")
        run_locally(server, "drained")
        eventually(lambda: cached(server, "drained").json(), "the drained instance")
        eventually(lambda: dig(server, "web.service") == both, "the state")
        cluster.kill()
        killed_s = time.monotonic()
        start_alone(server)
        assert dig(server, "web.service") == both
        assert dig(server, "nothing.service") == "NXDOMAIN"
        assert not cached(server, "drained", passing=True).json()
        assert server.client.put("/v1/agent/check/pass/service:web").status == 200
        passed_s = time.monotonic() - killed_s
        answer = cached(server, "web")
        assert int(passed_s) <= int(answer.headers["age"]) < 3600
        with pytest.raises(ApiError):
            cached(server, "web", "unknown")


def blocked_reads(server: AgentProcess) -> float:
    gauges = server.client.get("/v1/agent/metrics").json()["Gauges"]
    return float(sum(it["Value"] for it in gauges if it["Name"].endswith("rpc.queries_blocking")))


def test_stale_watches_leave_a_server_that_is_cut_off(tmp_path: Path) -> None:
    if reason := unavailable_reason():
        pytest.skip(reason)
    with (
        ThreadPoolExecutor(4) as threads,
        NamespaceNetwork(4, seed=1) as network,
        network.cluster(tmp_path, clients=1) as cluster,
    ):
        (agent,) = cluster.clients

        def watch(path: str) -> None:
            client = Client(agent.client.settings)
            query = {"stale": True, "wait": "10m"}
            while b"news" not in (found := client.get(f"/v1/{path}", query, timeout=900)).body:
                query["index"] = found.headers["x-consul-index"]

        def stream() -> None:
            client = Client(agent.client.settings)
            query = {"stale": True, "topic": "services"}
            received = accumulate(client.stream("/v1/stream", query, timeout=900))
            assert any(b"news" in each for each in received)

        # Sessions have no views, so this watch shows which server the agent uses.
        paths = ("session/list", "health/service/news", "catalog/services")
        watches = [threads.submit(watch, path) for path in paths] + [threads.submit(stream)]
        used = eventually(lambda: next(filter(blocked_reads, cluster.servers), None), "a watch")
        others = [each for each in cluster.servers if each is not used]
        network.partition([used.address], [each.address for each in others])
        register(others[0], "news", 1)
        put(others[0], "session/create", Name="news", Node="host1", Checks=[], NodeChecks=[])
        for each in watches:
            each.result(timeout=90)

        for server in others:
            server.kill()

        def is_stale() -> bool:
            found = agent.client.get("/v1/catalog/services", {"stale": True})
            return found.headers["x-consul-knownleader"] == "false"

        eventually(is_stale, "an answer of the last server")


def test_a_drain_holds_through_restarts_and_an_outage(tmp_path: Path) -> None:
    config = ACL | SHORT_HOLD | {"restart_grace": "10m"}
    with AgentCluster(tmp_path, servers=1, clients=1, config=config) as cluster:
        server, agent = cluster.agents
        ports = iter(range(1, 10))

        def own_health() -> int:
            return agent.client.get("/v1/agent/health/service/id/web", accept=(200, 503)).status

        def restart_program() -> None:
            port = next(ports)
            put(agent, "agent/service/deregister/web")
            put(agent, "agent/service/register", Name="web", Port=port)
            eventually(
                lambda: any(it["Service"]["Port"] == port for it in cached(agent, "web").json()),
                "the new instance",
            )
            assert agent.name not in nodes(
                eventually(lambda: cached(agent, "web", passing=True), "a list")
            )
            assert agent.address not in dig(agent, "web.service")

        register(server, "web", 1)
        run_locally(agent, "web")
        eventually(lambda: agent.address in dig(agent, "web.service"), "the instance")
        agent.kill()
        put(server, "drains", Node=agent.name)
        agent.start()
        eventually(lambda: dig(agent, "web.service") == {"10.0.0.1"}, "the drain")
        restart_program()
        server.kill()
        server.start()
        restart_program()

        eventually(lambda: own_health() == 503, "the drain at the agent")
        server.kill()
        agent.stop()
        start_alone(agent)
        assert dig(agent, "web.service") == {"10.0.0.1"}
        assert own_health() == 503

        server.start()
        eventually(lambda: server.client.delete("/v1/drains", {"node": agent.name}), "the undrain")
        eventually(lambda: agent.address in dig(agent, "web.service"), "the end of the drain")
