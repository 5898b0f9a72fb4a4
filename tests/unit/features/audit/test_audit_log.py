"""What a whole agent writes into its audit log, and what it never writes."""

import asyncio
import base64
import json
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from registry.cli.init.cluster import audit_settings
from registry.config.flags import parse_agent_flags
from registry.config.loader import load_flags
from registry.errors import ConfigError
from registry.hooks import Origin
from registry.testing.change_recorder import ChangeRecorder
from registry.testing.in_process import agent_in_process
from support.access.guarded import AS_ROOT, ROOT, Guarded, guarded_agent
from support.platforms.linux import needs_linux


def section(path: Path | str, **sink: Any) -> dict[str, Any]:
    return {"enabled": True, "sink": {"main": {"path": str(path), **sink}}}


def payloads(path: Path) -> list[Any]:
    return [json.loads(line)["payload"] for line in path.read_text().splitlines()]


def events(path: Path, prefix: str = "/v1/kv/") -> list[Any]:
    found = [each for each in payloads(path) if each["type"] == "HTTPEvent"]
    return [each for each in found if each["request"]["endpoint"].startswith(prefix)]


async def test_a_write_is_logged_with_its_origin(tmp_path: Path) -> None:
    path = tmp_path / "new" / "audit.json"
    recorder = ChangeRecorder()
    async with guarded_agent(plugins={"recorder": recorder}, audit=section(path)) as agent:
        holder = await agent.issue('key "a" { policy = "write" }')
        await agent.http.put("/v1/kv/a?reason=why%0Anot&cas=0", headers=holder.headers)
        await agent.http.put("/v1/kv/b", headers=holder.headers)
        await agent.http.put("/v1/kv/c%ff", headers={"X-Consul-Token": "wrong"})
        change = await asyncio.to_thread(recorder.wait_for_key, "a")
    assert change.origin == Origin("127.0.0.1", "why\nnot", accessor=holder.accessor)
    start, done, _, denied, _, unknown = events(path)
    assert (start["stage"], done["stage"]) == ("OperationStart", "OperationComplete")
    assert start["id"] == done["id"] != denied["id"]
    assert start["auth"] == denied["auth"] == {"accessor_id": holder.accessor}
    assert done["request"]["remote_addr"].startswith("127.0.0.1:")
    assert (done["request"]["reason"], done["request"]["query_params"]["cas"]) == ("why\nnot", "0")
    assert done["response"] == {"status": "200"}
    assert (denied["response"]["status"], denied["response"]["denied"]["Name"]) == ("403", "b")
    assert unknown["auth"] == {"accessor_id": "", "error": "unknown token"}
    assert (path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (0o600, 0o700)


URLS_WITH_SECRETS = """
    /v1/kv/a?token=@ /v1/kv/a?%74oken=@ /v1/kv/a?Token=@ /v1/kv/a?@ /v1/kv/a?x=@;token=@
    /v1/kv/a?token=@&%zz /v1/acl/info/@ /v1/acl/clone/@ /v1/acl/destroy/@ /v1//acl/info/@
    /v1/%61cl/info/@ /v1/acl/infos/@ /v2/acl/info/@ /v1/acl/token/@ /v1/acl/token/@/clone
    /v1/acl/suggest/@ /v1/catalog/nodes?filter=@ /ui/?token=@ /v1/kv/a%3Ftoken=@ /v1/kv/a&token=@
"""


async def test_no_secret_is_logged(tmp_path: Path) -> None:
    path = tmp_path / "audit.json"
    secrets = ["hunter2", "0badc0de-1111-4222-8333-444444444444"]
    urls = [url.replace("@", each) for url in URLS_WITH_SECRETS.split() for each in secrets]
    urls += [f"/v1/query/{secrets[1]}/execute", f"/v1/kv/{ROOT}?reason={ROOT}"]
    async with guarded_agent(audit=section(path)) as agent:
        secrets += [ROOT, (await agent.issue()).secret]
        for url in urls:
            for method in ("GET", "PUT"):
                await agent.http.request(method, url, content="hunter2", headers=AS_ROOT)
        # A client cannot hide a key by sending it as a second token.
        key = "a-key-that-is-long-enough"
        await agent.http.put(f"/v1/kv/{key}?token={ROOT}", headers={"X-Consul-Token": key})
    lines = path.read_text().splitlines()
    assert len(lines) > 4 * len(urls)
    assert [line for line in lines if any(each in line for each in secrets)] == []
    assert key in lines[-1]


async def test_filters_exclude_lines(tmp_path: Path) -> None:
    audit = section(tmp_path / "log")
    audit["filter"] = {
        "reads": {"endpoints": ["/v1/kv/*"], "operations": ["GET"]},
        "starts": {"endpoints": ["*"], "stages": ["OperationStart"]},
    }
    async with agent_in_process(config={"audit": audit}) as agent:
        await agent.http.get("/v1/kv/a")
        await agent.http.put("/v1/kv/a")
        assert (await agent.http.get("/v1/agent/self")).json()["DebugConfig"]["Audit"]["Enabled"]
    found = [(each["request"]["operation"], each["stage"]) for each in events(tmp_path / "log", "")]
    assert found == [("PUT", "OperationComplete"), ("GET", "OperationComplete")]


ROUTINE = """
    GET:health/service/web GET:health/service/web?cached GET:health/services?service=web
    GET:health/connect/web GET:health/checks/web GET:health/node/n GET:health/state/any
    GET:agent/health/service/name/web GET:agent/health/service/id/web GET:catalog/datacenters
    GET:catalog/nodes GET:catalog/node/n GET:catalog/node-services/n GET:catalog/services
    GET:catalog/service/web GET:catalog/connect/web PUT:agent/check/pass/c PUT:lease/renew
    PUT:session/renew/0badc0de-1111-4222-8333-444444444444
"""

NOT_ROUTINE = """
    PUT:catalog/register PUT:catalog/deregister PUT:agent/check/fail/c PUT:agent/check/warn/c
    PUT:agent/check/update/c PUT:agent/check/deregister/pass/c PUT:session/destroy/renew/s
    PUT:lease/register PUT:lease/deregister PUT:txn GET:kv/a GET:acl/tokens GET:snapshot
    GET:kv/v1/health/service/web PUT:kv/v1/agent/check/pass/c GET:kv/a?/v1/health/
    GET:kv/../health/service/web GET:kv/%2e%2e/catalog/nodes GET:kv/..%2f..%2fv1/health/a
    PUT:kv/../lease/renew PUT:kv//v1/lease/renew DELETE:kv/../session/renew/s GET:%6bv/a
    GET:health/../kv/a GET:health%2f..%2fkv/a GET:catalog//../acl/tokens PUT:lease/renew/../register
"""


async def send_raw(agent: Guarded, request: str, token: str = ROOT, header: str = "A: b") -> bytes:
    """Send `METHOD:PATH`, and return the response. An HTTP client would normalize the path."""
    method, _, path = request.partition(":")
    url = agent.http.base_url
    reader, writer = await asyncio.open_connection(url.host, url.port)
    with closing(writer):
        head = f"Host: localhost\r\nConnection: close\r\nX-Consul-Token: {token}\r\n{header}"
        writer.write(f"{method} /v1/{path} HTTP/1.1\r\n{head}\r\n\r\n".encode())
        return await reader.read()


async def test_the_filters_of_init_leave_out_only_lookups_and_heartbeats(tmp_path: Path) -> None:
    requests = [*ROUTINE.split(), *NOT_ROUTINE.split()]
    async with guarded_agent(audit=audit_settings(tmp_path)) as agent:
        await agent.ok("PUT /v1/kv/a")
        for request in requests:
            for token in ROOT, ROOT, ROOT, "wrong":  # the third read can come from the cache
                await send_raw(agent, request, token, f"User-Agent: {requests.index(request)}")
    senders = Counter(each["request"]["user_agent"] for each in events(tmp_path / "audit.json", ""))
    lines = {request: senders[str(number)] for number, request in enumerate(requests)}
    assert lines == dict.fromkeys(ROUTINE.split(), 0) | dict.fromkeys(NOT_ROUTINE.split(), 2 * 4)


async def test_a_path_that_init_leaves_out_reaches_no_other_endpoint(tmp_path: Path) -> None:
    async with guarded_agent(audit=audit_settings(tmp_path)) as agent:
        await agent.http.put("/v1/kv/a", content="hunter2", headers=AS_ROOT)
        for start in "GET:health/service", "GET:catalog/node", "PUT:session/renew":
            for up in "/../../", "/%2e%2e/%2e%2e/", "%2f..%2f..%2f", "//v1/":
                assert b"hunter2" not in await send_raw(agent, f"{start}{up}kv/a?raw")
        override = "X-HTTP-Method-Override: PUT"
        refusal = await send_raw(agent, "GET:catalog/deregister?_method=PUT", header=override)
        assert refusal.startswith(b"HTTP/1.1 405")
        assert (await send_raw(agent, "GET:kv/a?raw")).endswith(b"hunter2")


@pytest.mark.parametrize(
    ("guarantee", "write", "read"), [("best-effort", 200, 200), ("enforced", 503, 404)]
)
@needs_linux("/dev/full")
async def test_a_full_disk_is_reported(
    guarantee: str, write: int, read: int, caplog: pytest.LogCaptureFixture
) -> None:
    audit = section("/dev/full", delivery_guarantee=guarantee)
    audit["filter"] = {"reads": {"endpoints": ["*"], "operations": ["GET"]}}
    async with agent_in_process(config={"audit": audit}) as agent:
        assert (await agent.http.put("/v1/kv/a")).status_code == write
        assert (await agent.http.get("/v1/kv/a")).status_code == read
    assert caplog.text.count("No space left on device") == 1


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "needs an audit.sink"),
        ('sink "a" { type = "file" }', "path must name a file"),
        ('sink "a" { path = "a" type = "http" }', "type cannot be 'http'"),
        ('sink "a" { path = "a" mode = "0644" }', "mode cannot be '0644'"),
        ('sink "a" { path = "a" rotate_duration = "soon" }', "invalid duration"),
        ('sink "a" { path = "a" } sink "b" { path = "./a" }', "the same path"),
        ('sink "a" { path = "a" } filter "f" { stages = ["*"] }', "endpoints must list"),
        ('sink "a" { path = "a" } filter "f" { operations = ["get"] }', "cannot be 'get'"),
    ],
)
def test_wrong_settings_are_named(text: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        load_flags(parse_agent_flags(["-dev", f"-hcl=audit {{ enabled = true {text} }}"]))


def transaction(key: str, count: int) -> list[Any]:
    value = base64.b64encode(b"1").decode()
    return [{"KV": {"Verb": "set", "Key": f"{n}{key}", "Value": value}} for n in range(count)]


#: Each of these characters takes six bytes in JSON.
ESCAPED = "%01" * 1000
LONG_HEADERS = {"User-Agent": '"' * 5000}


@pytest.mark.parametrize(
    ("method", "url", "body"),
    [
        ("GET", "/v1/stream?" + "&".join(f"topic={n}{'x' * 200}" for n in range(250)), None),
        ("GET", "/v1/health/service/a?" + "&".join(f"tag={n}" for n in range(900)), None),
        ("PUT", f"/v1/kv/{ESCAPED}?reason={ESCAPED}&dc={ESCAPED}&cas={ESCAPED}", None),
        ("PUT", "/v1/kv/" + "%ff%7f%f0%9f%98%80" * 100, None),
        ("GET", f"/{ESCAPED}/{ESCAPED}", None),
        ("PUT", "/v1/txn", transaction("\x01" * 500, 64)),
        ("PUT", "/v1/txn?" + "&".join(f"reason={n}{'x' * 500}" for n in range(50)), None),
    ],
    ids=["topics", "tags", "escapes", "bytes", "unknown", "transaction", "reasons"],
)
async def test_no_request_makes_a_long_line(
    tmp_path: Path, method: str, url: str, body: Any
) -> None:
    async with guarded_agent(audit=section(tmp_path / "log")) as agent:
        for token in {}, AS_ROOT:
            await agent.http.request(method, url, json=body, headers=LONG_HEADERS | token)
    lines = [each for each in (tmp_path / "log").read_bytes().splitlines() if b'\\"\\"' in each]
    assert len(lines) == 4
    assert max(map(len, lines)) <= 8000


async def test_a_line_says_what_was_cut_and_an_ordinary_one_is_whole(tmp_path: Path) -> None:
    path = tmp_path / "log"
    reasons = "&".join(f"reason={n}{'x' * 999}" for n in range(10))
    async with guarded_agent(audit=section(path)) as agent:
        await agent.http.put("/v1/txn", json=transaction("/app/setting", 64), headers=AS_ROOT)
        await agent.http.put("/v1/txn", json=transaction("x" * 200, 64), headers=AS_ROOT)
        await agent.http.delete(f"/v1/kv/a?{reasons}&recurse", headers=AS_ROOT)
    _, ordinary, _, large = (each["request"] for each in events(path, "/v1/txn"))
    assert ordinary["subjects"] == [f"/v1/kv/{n}/app/setting" for n in range(64)]
    assert large["subjects"][-2:] == ["/v1/kv/8" + "x" * 200, "…(55 more)"]
    padded = events(path)[-1]["request"]
    assert padded["reason"] == "0" + "x" * 255 + "…(1000 characters)"
    assert "recurse" in padded["query_params"]


async def test_a_cut_inside_a_password_does_not_show_its_start(tmp_path: Path) -> None:
    path = tmp_path / "log"
    reason = "x" * 230 + " https://bob:hunter2hunter2@example.com/a/b/c"
    async with guarded_agent(audit=section(path)) as agent:
        await agent.http.put("/v1/kv/a", params={"reason": reason}, headers=AS_ROOT)
    assert events(path)[0]["request"]["reason"].endswith("…(275 characters)")
    assert "hunter2" not in path.read_text()


@pytest.mark.parametrize(
    ("token", "guarantee", "logged"),
    [
        ("", "best-effort", 60),
        ("unknown", "best-effort", 60),
        ("anonymous", "best-effort", 60),
        ("valid", "best-effort", 70),
        ("", "enforced", 70),
    ],
)
async def test_only_refusals_without_a_token_are_limited(
    tmp_path: Path, token: str, guarantee: str, logged: int
) -> None:
    path = tmp_path / "log"
    async with guarded_agent(audit=section(path, delivery_guarantee=guarantee)) as agent:
        holder = await agent.issue()
        headers = {"X-Consul-Token": holder.secret if token == "valid" else token}
        for _ in range(70):
            assert (await agent.http.put("/v1/kv/flood", headers=headers)).status_code == 403
        assert (await agent.http.put("/v1/kv/known", headers=holder.headers)).status_code == 403
        assert (await agent.http.get("/v1/agent/members")).status_code == 200
    assert len(events(path, "/v1/kv/flood")) == 2 * logged
    assert len(events(path, "/v1/kv/known")) == 2
    stages = [each["stage"] for each in events(path, "/v1/agent/members")]
    assert stages == ["OperationStart", "OperationComplete"]
    omitted = [each["count"] for each in payloads(path) if each["type"] == "OmittedRefusals"]
    assert sum(omitted) == 70 - logged
