"""`block_endpoints` and the audit log follow the data that a request reaches, by whichever way."""

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import takewhile
from pathlib import Path
from typing import Any

from registry.client import Client
from registry.http.endpoints.stream_topics import NAMED, WHOLE
from registry.http.subjects import BLOCKED
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until


@contextmanager
def agent_with(**config: Any) -> Iterator[Client]:
    with agent_thread(config=config) as agent:
        wait_until(lambda: bool(agent.client.get("/v1/status/leader").json()), "a leader")
        yield agent.client


def is_blocked(client: Client, request: str | dict[str, Any]) -> bool:
    """Send "METHOD TARGET" as it is, or a transaction of one operation. Follows a redirect."""
    body = None if isinstance(request, str) else json.dumps([request])
    method, target = request.split() if isinstance(request, str) else ("PUT", "/v1/txn")
    with closing(HTTPConnection(client.url.removeprefix("http://"), timeout=30)) as connection:
        connection.request(method, target, body)
        response = connection.getresponse()
        if place := response.getheader("Location"):
            return is_blocked(client, f"{method} {place}")
        return response.status == 403 and response.read().decode() == BLOCKED


def kv(verb: str, key: str) -> dict[str, Any]:
    return {"KV": {"Verb": verb, "Key": key}}


PARTS = ["/v1/kv/config/pay/", "/v1/kv/a%20b", "/v1/health/service/pay", "/v1/catalog/register"]
TO_BLOCKED_PARTS = [
    "GET /v1/kv/config/pay/x",
    "GET /v1/%6bv/config%2Fpay/x",
    "GET /v1//kv/config/pay/x",
    "GET /v1/kv//config//pay/x",
    "GET /v1/kv/a%20b",
    "GET /v1/kv/config/?recurse",
    "DELETE /v1/kv/con?recurse",
    "GET /v1/stream?topic=services&topic=key:config/pay/x",
    "GET /v1/stream?topic=prefix:",
    "GET /v1/stream?topic=names:config/pay/",
    "GET /v1/history/config/pay/x",
    "PUT /v1/history-rollback/config/pay/x?to=1",
    "GET /v1/history/config/?recurse",
    "DELETE /v1/history/config/pay/x",
    "GET /v1/appconfig/pay",
    "GET /v1/appconfig/pay?file=notes.txt",
    "GET /v1/kv/_appconfig/pay/default/-/keys/?recurse",
    "GET /v1/release/overrides/pay",
    "GET /v1/release/files/pay",
    "GET /v1/release/rollout/pay",
    "PUT /v1/release/pause/pay",
    "GET /v1/release/status/pay",
    "GET /v1/release/list?app=pay",
    "GET /v1/health/service/PAY",
    "GET /v1/health/services?service=web&service=Pay",
    "GET /v1/health/services",
    "GET /v1/stream?topic=instances",
    "GET /v1/stream?topic=service:Pay",
    "GET /v1/internal/dns/explain?name=blue.pay.service.consul",
    kv("get", "config/pay/x"),
    kv("set", "config/pay/x"),
    kv("get-tree", "c"),
    kv("delete-tree", ""),
    {"Node": {"Verb": "set", "Node": {"Node": "n", "Address": "10.0.0.1"}}},
]
BESIDE_BLOCKED_PARTS = [
    "GET /v1/kv/config/PAY/x",
    "GET /v1/kv/config/?keys",
    "GET /v1/kv/config/web/?recurse",
    "GET /v1/stream?topic=prefix:config/web/&topic=names:&topic=service:web",
    "GET /v1/internal/ui/search?text=x",
    "GET /v1/history/config/web/x",
    "GET /v1/appconfig/web",
    kv("set", "config/web/x"),
]


def test_a_blocked_part_is_blocked_on_every_way_and_nothing_else_is() -> None:
    with agent_with(http_config={"block_endpoints": PARTS}) as client:
        assert [each for each in TO_BLOCKED_PARTS if not is_blocked(client, each)] == []
        assert [each for each in BESIDE_BLOCKED_PARTS if is_blocked(client, each)] == []


def test_the_search_leaves_out_blocked_services() -> None:
    with agent_with(http_config={"block_endpoints": ["/v1/health/service/pay"]}) as client:
        for name in ("pay", "web"):
            service = {"Service": name, "Port": 80}
            body = {"Node": "n", "Address": "10.0.0.1", "Service": service}
            client.put("/v1/catalog/register", json_body=body)
        found = client.get("/v1/internal/ui/search-catalog", {"text": "10.0.0.1:80"}).json()[
            "Found"
        ]
        assert [each["Service"] for each in found] == ["web"]


def test_lists_of_keys_leave_out_blocked_names() -> None:
    with agent_with() as client:
        for key in ("config/pay/x", "config/web/x"):
            client.kv_put(key, b"")
        snapshot = client.get("/v1/snapshot").body
    with agent_with(http_config={"block_endpoints": PARTS}) as client:
        client.put("/v1/snapshot", body=snapshot)
        assert client.get("/v1/kv/", {"keys": True}).json() == ["config/web/x"]
        assert client.get("/v1/kv/", {"keys": True, "separator": "/"}).json() == ["config/"]
        found = client.get("/v1/internal/ui/search", {"text": "/x"}).json()["Found"]
        assert found == ["config/web/x"]
        with closing(HTTPConnection(client.url.removeprefix("http://"), timeout=30)) as connection:
            connection.request("GET", "/v1/stream?topic=names:")
            events = b"".join(takewhile(b"event: ready\n".__ne__, connection.getresponse()))
        assert (b"config/web/x" in events, b"config/pay" in events) == (True, False)


def test_a_prepared_query_does_not_reach_a_blocked_service() -> None:
    with agent_with(http_config={"block_endpoints": PARTS}) as client:
        for name in ("pay", "web"):
            client.request(
                "POST", "/v1/query", json_body={"Name": name, "Service": {"Service": name}}
            )
        assert is_blocked(client, "GET /v1/query/pay/execute")
        assert not is_blocked(client, "GET /v1/query/web/execute")


def test_each_endpoint_of_the_ui_and_each_topic_declares_its_subjects() -> None:
    families = [f"/v1/{name}" for name in ("kv", "catalog", "health", "session", "operator")]
    blocked = [*families, "/v1/agent/s", "/v1/status/peers"]
    with agent_with(http_config={"block_endpoints": blocked}) as client:
        requests = [f"GET /v1/stream?topic={each}" for each in (*WHOLE, *(f"{n}:x" for n in NAMED))]
        for path, methods in client.get("/v1/openapi.json").json()["paths"].items():
            if path.startswith("/v1/internal/ui/"):
                query = "node=x&service=x&session=x&enable=true"
                requests += [f"{method.upper()} {path}?{query}" for method in methods]
        opened = [each.partition("?")[0] for each in requests if not is_blocked(client, each)]
        without_names = ("panels", "start", "summary", "times")
        assert sorted(opened) == [f"GET /v1/internal/ui/{name}" for name in without_names]
        client.put("/v1/agent/check/register", json_body={"Name": "changes the node", "TTL": "1h"})
        assert client.get("/v1/timeline?kind=node,check").json()["Entries"] == []


def test_the_audit_log_names_everything_that_a_request_reaches(tmp_path: Path) -> None:
    path = tmp_path / "audit.json"
    audit = {
        "enabled": True,
        "sink": {"main": {"path": str(path)}},
        "filter": {"quiet": {"endpoints": ["/v1/catalog/*", "/v1/status/*"]}},
    }
    with agent_with(audit=audit) as client:
        is_blocked(client, "GET /v1/stream?topic=key:a&topic=prefix:b/")
        is_blocked(client, kv("get", "c"))
        is_blocked(client, "PUT /v1/kv/../catalog/d")
    lines = [json.loads(line)["payload"] for line in path.read_text().splitlines()]
    stream, txn, dots = [each["request"] for each in lines if "response" in each]
    assert stream["query_params"] == {"topic": "key:a", "topic[1]": "prefix:b/"}
    assert (stream["subjects"], txn["subjects"]) == (["/v1/kv/a", "/v1/kv/b/*"], ["/v1/kv/c"])
    assert dots["endpoint"] == "/v1/kv/../catalog/d"
