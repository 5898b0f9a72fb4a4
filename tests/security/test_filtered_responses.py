"""Answers and commands say when access control has removed a part of the result."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from registry.cli.main import main
from registry.testing.command_line import Outcome
from registry.testing.process import wait_until
from support.access.guarded import ROOT, GuardedThread, guarded_thread, rules

FILTERED = "x-consul-results-filtered-by-acls"
MAYBE = "x-registry-results-may-be-filtered"

Agents = dict[str, GuardedThread]


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agents]:
    root = tmp_path_factory.mktemp("filtered")
    with guarded_thread(root, "server", "-server", "-bootstrap") as server:
        join = f"-retry-join=127.0.0.1:{server.ok('GET /v1/agent/self')['Member']['Port']}"
        with guarded_thread(root, "client", join) as client:
            for key in ("app/a", "app/hidden/b", "open/c"):
                server.ok(f"PUT /v1/kv/{key}", body="1")
            for agent in (server, client):
                for name in ("web", "db"):
                    check = {"TTL": "1h", "Status": "passing"}
                    agent.ok("PUT /v1/agent/service/register", body={"Name": name, "Check": check})
                agent.ok("PUT /v1/agent/check/register", body={"Name": "disk", **check})
                agent.ok("PUT /v1/event/fire/deploy")
            server.ok("PUT /v1/session/create")
            server.ok("POST /v1/query", body={"Name": "q", "Service": {"Service": "web"}})
            server.ok("PUT /v1/config", body={"Kind": "service-defaults", "Name": "db"})
            wait_until(lambda: len(server.ok("GET /v1/health/service/web")) == 2, lambda: "web")
            yield {"server": server, "client": client}


@pytest.fixture(scope="module")
def weak(agents: Agents) -> str:
    text = rules(key="app/:read app/hidden/:deny open/:read", service="web:read")
    return agents["server"].issue(text).secret


def told(agent: GuardedThread, line: str, token: str, body: object = None) -> list[str]:
    reply = agent.send(line, token, body)
    assert reply.status in (200, 404, 503), reply
    return [name for name in (FILTERED, MAYBE) if reply.headers.get(name) == "true"]


@pytest.mark.parametrize(
    "path",
    [
        "kv/app/?recurse",
        "kv/app/?keys",
        "kv/app/hidden/?recurse",
        "kv/?keys&separator=/&stale",
        "catalog/nodes",
        "catalog/services",
        "catalog/services?cached",
        "catalog/service/web",
        "catalog/node/server",
        "catalog/node-services/server",
        "health/service/web?index=1&wait=1ms",
        "health/checks/web",
        "health/node/server",
        "health/state/any",
        "session/list",
        "session/node/server",
        "query",
        "query/q/execute",
        "config/service-defaults",
        "internal/ui/nodes",
        "internal/ui/services",
        "agent/members",
        "agent/services",
        "agent/checks",
        "agent/health/service/name/web",
        "event/list",
    ],
)
def test_a_filtered_response_says_so(agents: Agents, weak: str, path: str) -> None:
    line = f"GET /v1/{path}"
    for agent in agents.values():
        for _ in range(3):  # the third answer may come from the response cache
            assert told(agent, line, weak) == [FILTERED]
            assert told(agent, line, ROOT) == []
            if not path.startswith("agent/health"):  # it refuses
                assert told(agent, line, "") == told(agent, line, "anonymous") == [MAYBE]


@pytest.mark.parametrize("path", ["open/?recurse", "open?keys", "open/none?keys", "app/a"])
def test_a_complete_response_for_a_weak_token_says_nothing(
    agents: Agents, weak: str, path: str
) -> None:
    assert told(agents["client"], f"GET /v1/kv/{path}", weak) == []


@pytest.mark.parametrize(
    "path", ["kv/app/hidden/x?keys", "catalog/node/x", "health/checks/x", "health/service/x"]
)
def test_the_header_does_not_tell_whether_a_hidden_name_exists(
    agents: Agents, weak: str, path: str
) -> None:
    assert told(agents["server"], f"GET /v1/{path}", weak) == [FILTERED]


def test_no_header_tells_whether_a_hidden_node_has_an_id(agents: Agents) -> None:
    server = agents["server"]
    node_id = "abcdef01-0000-4000-8000-000000000001"
    server.ok(
        "PUT /v1/catalog/register", body={"Node": "vault", "ID": node_id, "Address": "192.0.2.1"}
    )
    token = server.token(node=":read vault:deny")
    lines = [f"GET /v1/catalog/node/{each}" for each in ("abcdef01", "abcdef02")]
    assert [told(server, line, token) for line in lines] == [[FILTERED]] * 2
    assert len({server.send(line, token).headers["x-consul-index"] for line in lines}) == 1
    server.ok("PUT /v1/catalog/deregister", body={"Node": "vault"})  # other tests count the nodes


def test_a_transaction_that_reads_says_so(agents: Agents, weak: str) -> None:
    body = [{"KV": {"Verb": "get-tree", "Key": "app/"}}]
    assert told(agents["client"], "PUT /v1/txn", weak, body) == [FILTERED]


def test_the_first_hidden_key_changes_cached_and_blocking_responses(agents: Agents) -> None:
    server = agents["server"]
    line = "GET /v1/kv/late/?recurse"
    token = server.token(key="late/:read late/hidden:deny")
    server.ok("PUT /v1/kv/late/a", body="1")
    assert told(server, line, token) == told(server, line, token) == []
    blocking = f"{line}&index={server.send(line).headers['x-consul-index']}"
    with ThreadPoolExecutor() as pool:
        woken = [pool.submit(told, agent, blocking, token) for agent in agents.values()]
        server.ok("PUT /v1/kv/late/hidden", body="1")
    assert [each.result() for each in woken] == [[FILTERED]] * 2
    assert told(server, line, token) == [FILTERED]


@pytest.fixture
def run(agents: Agents, capfd: pytest.CaptureFixture[str]) -> Callable[..., Outcome]:
    def run(command: str, token: str, *more: str) -> Outcome:
        capfd.readouterr()
        flags = [f"-http-addr={agents['client'].address}", f"-token={token}"]
        return Outcome(main([*command.split(), *flags, *more]), *capfd.readouterr())

    return run


@pytest.mark.parametrize("prefix", ["", "app/", "app/hidden/", "unused/"])
def test_an_incomplete_export_fails(run: Callable[..., Outcome], weak: str, prefix: str) -> None:
    for token in (weak, ""):
        status, out, err = run("kv export", token, prefix)
        assert (status, out, err.count("\n")) == (1, "", 1)
        assert "Nothing was exported: ACLs" in err


def test_an_export_of_what_is_readable(run: Callable[..., Outcome], weak: str) -> None:
    assert run("kv export", weak, "open") == (0, run("kv export", ROOT, "open").out, "")
    status, out, err = run("kv export -partial", weak, "app/")
    assert (status, [each["key"] for each in json.loads(out)]) == (0, ["app/a"])
    assert err.startswith("Warning! ACLs hide")


@pytest.mark.parametrize(
    "command", ["kv get -recurse", "kv get -keys", "catalog services", "catalog nodes", "members"]
)
def test_a_command_warns(run: Callable[..., Outcome], weak: str, command: str) -> None:
    assert run(command, weak).err.count("Warning! ACLs hide") == 1
    assert run(command, "").err.count("Warning! ACLs may hide") == 1
    assert run(command, ROOT).err == ""


def test_an_import_with_one_denied_key_writes_nothing(
    run: Callable[..., Outcome], agents: Agents
) -> None:
    token = agents["server"].token(key="new/:write new/z:read")
    keys = [*(f"new/{number}" for number in range(150)), "new/z"]
    done = run("kv import", token, json.dumps([{"key": key} for key in keys]))
    assert (done.status, done.out) == (1, "")
    assert "key new/z: Unexpected response code: 403" in done.err
    assert agents["server"].send("GET /v1/kv/new/?keys").status == 404


def test_usage_needs_operator_read_and_counts_everything(agents: Agents, weak: str) -> None:
    line = "GET /v1/operator/usage"
    token = agents["server"].issue('operator = "read"').secret
    for agent in agents.values():
        assert [agent.send(line, each).status for each in ("", weak)] == [403, 403]
        assert told(agent, line, token) == []
        (usage,) = json.loads(agent.send(line, token).text)["Usage"].values()
        assert usage["Nodes"] == 2
        assert usage["Services"] >= 2
