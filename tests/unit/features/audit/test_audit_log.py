"""What a whole agent writes into its audit log, and what it never writes."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path
from typing import Any

import pytest

from registry.config.flags import parse_agent_flags
from registry.config.loading import load_flags
from registry.errors import ConfigError
from registry.hooks import Origin
from registry.testing.change_recorder import ChangeRecorder
from registry.testing.in_process import agent_in_process
from support.access.guarded import AS_ROOT, ROOT, guarded_agent


def section(path: Path | str, **sink: Any) -> dict[str, Any]:
    return {"enabled": True, "sink": {"main": {"path": str(path), **sink}}}


def events(path: Path, prefix: str = "/v1/kv/") -> list[Any]:
    found = [json.loads(line)["payload"] for line in path.read_text().splitlines()]
    return [each for each in found if each["request"]["endpoint"].startswith(prefix)]


async def test_a_write_is_logged_with_its_origin(tmp_path: Path) -> None:
    path, recorder = tmp_path / "new" / "audit.json", ChangeRecorder()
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
    path, secrets = tmp_path / "audit.json", ["hunter2", "0badc0de-1111-4222-8333-444444444444"]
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


@pytest.mark.parametrize(
    ("guarantee", "write", "read"), [("best-effort", 200, 200), ("enforced", 503, 404)]
)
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


@pytest.mark.parametrize(
    ("method", "url", "has_token"),
    [
        ("GET", "/v1/stream?" + "&".join(f"topic={n}{'x' * 200}" for n in range(250)), False),
        ("PUT", "/v1/kv/@", False),
        ("PUT", "/v1/kv/@", True),
        ("GET", "/v1/kv/loud/@", True),
        ("PUT", "/v1/kv/loud/noise/@", True),
    ],
    ids=["long", "anonymous", "refused", "reads", "writes"],
)
async def test_a_flood_rotates_only_itself_away(
    tmp_path: Path, method: str, url: str, has_token: bool
) -> None:
    audit = section(tmp_path / "audit.json", rotate_bytes=20_000, rotate_max_files=1)
    async with guarded_agent(audit=audit) as agent:
        quiet = await agent.issue('key "quiet" { policy = "write" }')
        loud = await agent.issue('key_prefix "loud/" { policy = "write" }')
        await agent.http.get("/v1/kv/quiet", headers=quiet.headers)
        await agent.http.put("/v1/kv/loud/deed", headers=loud.headers)
        for number in range(80 if "@" in url else 5):
            headers = loud.headers if has_token else {}
            await agent.http.request(method, url.replace("@", str(number)), headers=headers)
    kept = tmp_path / "audit-kept.json"
    assert len(events(kept, "/v1/kv/quiet")) == 2
    assert events(kept, "/v1/kv/loud/deed")[-1]["response"] == {"status": "200"}
    assert (kept.stat().st_size <= 20_000, kept.stat().st_mode & 0o777) == (True, 0o600)
    assert len(os.listdir(tmp_path)) == 3
