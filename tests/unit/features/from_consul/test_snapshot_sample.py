"""An agent restores a snapshot of Consul 1.8.4, and answers as that Consul did.

`answers.json` has its answers by path. All secrets in both files were made for this test.
"""

import asyncio
import io
import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from registry.agent.snapshot_file import read_archive, write_archive
from registry.app.snapshot_records import read_rows, read_state
from registry.features.acl.http.objects import token_object
from registry.runtime.background import Unthrottled
from registry.state.acl.setup import BUILTIN_RULES
from registry.state.acl.tables import TOKENS
from registry.state.authority import AUTHORITY_KEY, AgentAuthority, CreateAuthority
from registry.state.backup.dump import StateDump, read_dump
from registry.values.acl import HIDDEN, MANAGEMENT_POLICY_ID, READ_ONLY_POLICY_ID
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.agents.state import Replica
from support.from_consul.consul_archives import key, write_records, write_state

DATA = Path(__file__).with_name("testdata")
SAMPLE = DATA / "consul-1.8.4.snap"
ANSWERS = json.loads((DATA / "answers.json").read_text())

THEIR_TOKEN = "11111111-2222-3333-4444-555555555555"
#: A token that ends on 2026-12-26. From then on the leader deletes it.
EXPIRING = "009b1421-d5ee-b764-e013-3947310d1000"
LEADER_SESSION = "eae8b785-8e7b-3f05-8d1b-daede03fc175"


async def use_root_token(agent: Guarded) -> None:
    agent.http.headers["X-Consul-Token"] = ROOT


pytestmark = pytest.mark.agent(tokens={}, prepare=use_root_token)


async def restore(agent: Guarded, path: Path = SAMPLE) -> tuple[int, str]:
    answer = await agent.http.put("/v1/snapshot", content=await asyncio.to_thread(path.read_bytes))
    return answer.status_code, answer.text


def is_compared(item: Any) -> bool:
    """False for what this cluster adds, and for the token whose presence depends on the date."""
    if not isinstance(item, dict):
        return True
    node = item.get("Node")
    return not (
        "test-node" in (node, isinstance(node, dict) and node["Node"])
        or ROOT in (item.get("SecretID"), item.get("ID"))
        or item.get("ID") == READ_ONLY_POLICY_ID
        or item.get("AccessorID") == EXPIRING
    )


def without_own(body: Any) -> Any:
    return list(filter(is_compared, body)) if isinstance(body, list) else body


async def test_each_recorded_body_is_answered_equally(agent: Guarded) -> None:
    assert await restore(agent) == (200, "")
    for path, recorded in ANSWERS.items():
        if path in ("/v1/connect/intentions", f"/v1/acl/token/{EXPIRING}"):
            continue  # there is no mesh; the next test has the token
        answer = await agent.http.get(path, headers={"X-Consul-Token": THEIR_TOKEN})
        assert answer.status_code == recorded["status"], path
        if recorded["index"] is not None:
            assert int(answer.headers["X-Consul-Index"]) > 54, path
        if answer.status_code == 404:
            continue
        ours = without_own(answer.json())
        theirs = without_own(recorded["body"])
        if path == "/v1/acl/tokens":  # like today's Consul, we list the secrets
            ours = [{name: each[name] for name in each.keys() - {"SecretID"}} for each in ours]
            theirs.sort(key=lambda each: each["AccessorID"])  # Consul sorts by secret
        if path == "/v1/acl/list":  # also sorted by accessor, which this list does not show
            ours.sort(key=lambda each: each["ID"])
        if path == f"/v1/acl/policy/{MANAGEMENT_POLICY_ID}":  # it covers our own resources too
            theirs = theirs | {"Rules": BUILTIN_RULES[MANAGEMENT_POLICY_ID]}
        assert ours == theirs, path


async def test_a_change_replaces_consuls_hash_and_keeps_the_times(agent: Guarded) -> None:
    await restore(agent)
    http = agent.http
    http.headers["X-Consul-Token"] = THEIR_TOKEN
    for path in (
        "/v1/acl/policy/1d0e8cff-43ea-a63d-c043-1e43500fd83b",
        "/v1/acl/role/2d72cc4c-3c5f-e619-aa76-53299c97ef9c",
        "/v1/acl/token/508cbeca-0131-abe7-b823-214942d2fec9",
    ):
        before = (await http.get(path)).json()
        if "/token/" in path:
            assert (await http.put(f"{path}/clone", json={})).json()["Hash"] != before["Hash"]
        after = (await http.put(path, json=before | {"Description": "new"})).json()
        assert after["Hash"] != before["Hash"]
        assert after.get("CreateTime") == before.get("CreateTime")
    legacy = "/v1/acl/token/5b17f7bb-eac0-de39-19e4-e2d367398f15"
    before = (await http.get(legacy)).json()
    await http.put("/v1/acl/update", json={"ID": before["SecretID"], "Type": "client"})
    assert (await http.get(legacy)).json()["Hash"] != before["Hash"]


async def test_the_order_of_tokens_tells_a_reader_nothing_of_secrets(agent: Guarded) -> None:
    await restore(agent)
    http = agent.http
    http.headers["X-Consul-Token"] = THEIR_TOKEN
    reader = await http.put("/v1/acl/token", json={"Policies": [{"ID": READ_ONLY_POLICY_ID}]})
    listed = await http.get("/v1/acl/tokens", headers={"X-Consul-Token": reader.json()["SecretID"]})
    accessors = [each["AccessorID"] for each in listed.json()]
    assert accessors == sorted(accessors)
    assert {each["SecretID"] for each in listed.json()} == {HIDDEN}


def test_the_token_with_an_end_is_converted_on_any_date(tmp_path: Path) -> None:
    with SAMPLE.open("rb") as archive, (tmp_path / "state").open("w+b") as state:
        read_state(archive, state)
        rows = [row for row in read_rows([state.read()]) if row.type == "ACLToken"]
    (token,) = (TOKENS.decode(row.value) for row in rows if EXPIRING in row.name)
    shown = json.loads(msgspec.json.encode(token_object(token)))
    assert shown == ANSWERS[f"/v1/acl/token/{EXPIRING}"]["body"]
    # Replication compares this hash with that of a datacenter whose version drops the two fields.


async def test_restored_records_work(agent: Guarded) -> None:
    http = agent.http

    async def status(method: str, path: str, token: str) -> int:
        return (await http.request(method, path, headers={"X-Consul-Token": token})).status_code

    await restore(agent)
    application = "03887156-9a4a-c743-d54c-63f172affe4e"
    legacy = "legacy-secret-not-a-uuid"
    assert await status("GET", "/v1/kv/app/port", application) == 200
    assert await status("PUT", "/v1/kv/app/port", application) == 403
    assert await status("PUT", "/v1/kv/app/deep/key", legacy) == 200
    assert await status("PUT", "/v1/kv/other", legacy) == 403
    assert await status("GET", "/v1/kv/app/port", "") == 200
    assert "(reset index: 5)" in (await http.put("/v1/acl/bootstrap")).text

    assert (await http.put("/v1/kv/app/port?cas=12")).json() is False
    assert (await http.put("/v1/kv/app/port?cas=13")).json() is True
    assert (await http.get("/v1/kv/app/empty?index=54&wait=10m")).status_code == 200

    assert (await http.put(f"/v1/session/renew/{LEADER_SESSION}")).json()[0]["TTL"] == "1h"
    index = (await http.get("/v1/kv/locks/leader")).headers["X-Consul-Index"]
    released, _ = await asyncio.gather(
        http.get(f"/v1/kv/locks/leader?index={index}"),
        http.put("/v1/catalog/deregister", json={"Node": "client1", "ServiceID": "web1"}),
    )
    assert "Session" not in released.json()[0]
    assert [each["Name"] for each in (await http.get("/v1/query")).json()] == ["db-query", "geo-"]
    await http.put("/v1/catalog/deregister", json={"Node": "outside"})
    assert (await http.get("/v1/kv/locks/ephemeral")).status_code == 404

    await http.delete("/v1/acl/auth-method/jwt")
    assert (await http.get("/v1/acl/binding-rules")).json() == []
    assert await status("GET", "/v1/acl/token/self", "2b04aa69-5a98-25fb-6a5a-d720344b831f") == 403

    # The result is an ordinary state, in which this server registers again.
    own = await http.get("/v1/catalog/node/test-node")
    while own.json() is None:
        own = await http.get(own.url.path, params={"index": own.headers["X-Consul-Index"]})
    saved = await http.get("/v1/snapshot")
    assert (await http.put("/v1/snapshot", content=saved.content)).status_code == 200


async def test_a_failed_restore_changes_nothing(agent: Guarded, tmp_path: Path) -> None:
    await agent.http.put("/v1/kv/mine", content=b"kept")
    refused = write_records(tmp_path / "a", [key("a"), (27, {"Name": "sso", "Type": "aws-iam"})])
    assert await restore(agent, refused) == (
        400,
        'the snapshot cannot be restored: auth methods ("sso"): the type "aws-iam" is not '
        "supported without a plugin. Change or delete these records in Consul, and save a new "
        "snapshot",
    )
    cut = write_state(tmp_path / "b", [b"\x81\xa9LastIndex\x01\x02\x87"])
    assert await restore(agent, cut) == (
        500,
        "failed to restore snapshot: record 1 of state.bin (type 2): "
        "the data ends in the middle of it",
    )
    assert (await agent.http.get("/v1/kv/?keys")).json() == ["mine"]


async def test_the_index_rises_above_any_of_the_source(agent: Guarded, tmp_path: Path) -> None:
    assert await restore(agent, write_records(tmp_path / "a", [], index=1 << 50)) == (200, "")
    assert int((await agent.http.get("/v1/kv/a")).headers["X-Consul-Index"]) > 1 << 50
    assert (await agent.http.put("/v1/acl/bootstrap")).status_code == 403


async def test_without_the_feature_only_our_own_snapshots_are_restored() -> None:
    async with guarded_agent(acl={}, selection={"disable": ["from_consul"]}) as agent:
        await agent.http.put("/v1/kv/own", content=b"1")
        assert await restore(agent) == (
            400,
            "the snapshot cannot be restored: it is a snapshot of Consul, and the feature "
            '"from_consul" is off: remove it from plugins.disable',
        )
        assert (await agent.http.get("/v1/kv/?keys")).json() == ["own"]
        own = (await agent.http.get("/v1/snapshot")).content
        assert (await agent.http.put("/v1/snapshot", content=own)).status_code == 200


async def test_the_cluster_keeps_its_authority(agent: Guarded) -> None:
    own = Replica()
    own.apply(CreateAuthority(authority=AgentAuthority(certificate="c", key="k")))
    dump = StateDump(1, 1, iter([own.dump()]), lambda: None)
    with write_archive(dump, [], Unthrottled()) as file:
        assert (await agent.http.put("/v1/snapshot", content=file.read())).status_code == 200
    assert await restore(agent) == (200, "")
    saved = await agent.http.get("/v1/snapshot")
    with read_archive(io.BytesIO(saved.content), Unthrottled()) as state:
        rows = dict(read_dump([state.read()]))
    assert rows[AUTHORITY_KEY] == own.machine.reader.get(AUTHORITY_KEY)
