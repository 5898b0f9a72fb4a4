"""Canaries through the API of an agent with access control, whose leader task judges them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import httpx
import pytest

from registry.agent.views.local import LocalView
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.timing.waiting import until

LONG = {"Bake": "1h", "Grace": "0s", "Timeout": "1h"}


@pytest.fixture
async def agent() -> AsyncIterator[Guarded]:
    """Release 1 of `web`, which `w1` and `w2` run, and an instance `w1` on another node."""
    async with guarded_agent(telemetry={"prometheus_retention_time": "1h"}) as started:
        await release(started, {"pool": 5, "old": 1})
        await start_instances(started)
        await started.register("other", "w1", Service={"Service": "web", "ID": "w1"})
        yield started


async def start_instances(agent: Guarded) -> None:
    for instance in ("w1", "w2"):
        service = {"Name": "web", "ID": instance, "Check": {"TTL": "1h", "Status": "passing"}}
        await agent.ok("PUT agent/service/register", body=service)
        await report(agent, instance, 1)


def body(default: dict[str, Any], app: str = "web", **canary: Any) -> dict[str, Any]:
    given = {"Applications": {app: {"Default": default}}, "Message": "try"}
    return given | ({"Canary": LONG | canary} if canary else {})


async def release(agent: Guarded, default: dict[str, Any], app: str = "web", **canary: Any) -> Any:
    return await agent.ok("PUT release/apply", body=body(default, app, **canary))


async def report(agent: Guarded, instance: str, number: int) -> None:
    await agent.ok("PUT appconfig/web/running", body={"Instance": instance, "Release": number})


async def read(
    agent: Guarded, instance: str, after: httpx.Response | None = None, more: str = ""
) -> Any:
    path, headers = f"/v1/appconfig/web?instance={instance}{more}", {"X-Consul-Token": ROOT}
    if after is not None:
        path += f"&index={after.headers['X-Consul-Index']}"
        headers["If-None-Match"] = after.headers["ETag"]
    return await agent.agent.http.get(path, headers=headers)


def seen(response: httpx.Response) -> tuple[int, Any]:
    content = response.json() if response.content else None
    return int(response.headers["X-Registry-Release"]), content


async def ended(agent: Guarded, number: int) -> Any:
    index = "0"
    while True:
        answer = await agent.send(f"GET release/canary/{number}?index={index}")
        if answer.json()["State"] != "canary":
            return answer.json()
        index = answer.headers["X-Consul-Index"]


async def story(agent: Guarded) -> list[tuple[str, str]]:
    entries = (await agent.ok("GET timeline?kind=release"))["Entries"]
    return [(each["Action"], each["Reason"]) for each in entries[1:]]


OLD = 1, {"pool": 5, "old": 1}


async def test_a_good_release_reaches_its_canary_first_and_then_all(agent: Guarded) -> None:
    first, keys = await read(agent, "w1"), await agent.ok("GET kv/config/?recurse")
    async with asyncio.TaskGroup() as group:
        chosen, other = (group.create_task(read(agent, each, first)) for each in ("w1", "w2"))
        new = {"pool": 20, "copy": "${kv:config/web/default/pool}"}
        made = await release(agent, new, Instances=["test-node/w1"], Bake="20ms")
        assert made["State"] == "canary"
        assert seen(await chosen) == (2, {"pool": 20, "copy": 20})
        assert seen(await read(agent, "w2")) == seen(await read(agent, "")) == OLD
        assert await agent.ok("GET kv/config/?recurse") == keys
        status = await agent.ok("GET release/status/web")
        assert (status["Release"], status["Canary"]["Phase"]) == (1, "waiting")
        assert [each.get("Canary") for each in status["Instances"]] == [None, True, None]
        await report(agent, "w1", 2)
    assert seen(other.result()) == seen(chosen.result())
    assert await story(agent) == [
        ("canary", "try"),
        ("promoted", "its checks have passed for 20ms"),
    ]
    promoted = (await agent.ok("GET release/list"))[0]
    assert promoted["Index"] == (await agent.ok("GET kv/config/web/default/pool"))[0]["ModifyIndex"]
    assert (
        len((await agent.ok("GET history-diff/config/?recurse&from=r1&to=r2"))["Differences"]) == 3
    )


async def test_a_failing_check_aborts_it(agent: Guarded) -> None:
    await release(agent, {"pool": 0}, Instances=["w2"])
    bad = await read(agent, "w2")
    await report(agent, "w2", 2)
    await agent.ok("PUT agent/check/fail/service:w2?note=no+pool")
    assert seen(await read(agent, "w2", bad)) == OLD
    canary = await ended(agent, 2)
    reason = "failing checks of the canary instance; failures of the 2 others: 0"
    assert (canary["State"], canary["Reason"]) == ("aborted", reason)
    assert canary["Instances"][0]["Problem"].endswith("was critical: no pool")
    assert (await story(agent))[-1] == ("aborted", reason)

    async def is_counted() -> bool:
        metrics = await agent.send("GET agent/metrics?format=prometheus")
        return 'release_canary{result="aborted"} 1' in metrics.text

    await until(is_counted)
    for line, given in (
        ("GET history-diff/config/?recurse&from=r2", None),
        ("PUT release/apply", {"Rollback": 2}),
    ):
        assert "never promoted" in (await agent.send(line, body=given)).text
    again = {"Rollback": 2, "Canary": {"Count": 1}}
    assert (await agent.ok("PUT release/apply", body=again))["State"] == "canary"


async def test_the_same_id_on_another_node_gets_no_canary(agent: Guarded) -> None:
    answer = await agent.send("PUT release/apply", body=body({"pool": 6}, Instances=["w1"]))
    assert (answer.status_code, "NODE/ID" in answer.text) == (409, True)
    await release(agent, {"pool": 6}, Instances=["other/w1"], Timeout="20ms")
    assert seen(await read(agent, "w1")) == OLD
    assert "not reported" in (await ended(agent, 2))["Reason"]


async def test_an_instance_learns_of_a_number_that_changed_between_its_reads(
    agent: Guarded,
) -> None:
    before = await read(agent, "w2")
    given = body(OLD[1], Instances=["w2"])
    given["Applications"]["web"]["Profiles"] = {"prod": {"pool": 9}}
    await agent.ok("PUT release/apply", body=given)
    during = await read(agent, "w2", before)
    await agent.ok("PUT release/abort/2")
    assert (seen(during), seen(await read(agent, "w2", during))) == ((2, None), (1, None))


async def test_a_promotion_is_judged_by_the_present_keys(agent: Guarded) -> None:
    await release(agent, {"host": "h", "port": 1}, "_shared")
    await release(agent, {"pool": "${host}"}, Instances=["w2"], Bake="1ms")
    await agent.ok("DELETE kv/config/_shared/default/host")
    assert (await agent.send("PUT release/promote/3")).status_code == 400
    await report(agent, "w2", 3)
    assert "would break a configuration" in (await ended(agent, 3))["Reason"]
    assert (await read(agent, "w2")).json()["pool"] == 5


async def test_permissions(agent: Guarded) -> None:
    writer = await agent.token(key="config/web/:write")
    reader = await agent.token(key="config/web/:read", service=":read", node=":read")
    stranger = await agent.token(key="config/db/:write", service=":read", node=":read")
    foreign = body({"pool": 6}, Count=1, Services=["db"])
    assert (await agent.send("PUT release/apply", writer, foreign)).status_code == 403
    await agent.ok("PUT release/apply", writer, body({"pool": 6}, Percent=1))

    shown = [await agent.ok("GET release/canary/2", token) for token in (writer, reader)]
    assert [(each["Chosen"], len(each["Instances"])) for each in shown] == [(1, 0), (1, 1)]
    assert (await agent.send("GET release/canary/2", stranger)).status_code == 404
    for action in ("promote", "abort"):
        assert (await agent.send(f"PUT release/{action}/2", reader)).status_code == 403
        assert (await agent.send(f"PUT release/{action}/2", stranger)).status_code == 404
    for line in ("GET release/status/web", "GET appconfig/web?instance=w1"):
        assert (await agent.send(line, stranger)).status_code == 403
    forger = await agent.token(key="config/web/:read", service="db:write", node=":write")
    for instance in ("w1", "w2"):
        forged = {"Instance": instance, "Release": 2}
        assert (await agent.send("PUT appconfig/web/running", forger, forged)).status_code == 403
    promoted = await agent.ok("PUT release/promote/2?reason=fine", writer)
    assert (promoted["State"], promoted["Reason"]) == ("promoted", "fine")
    assert (await agent.send("PUT release/abort/2", writer)).status_code == 409


async def test_a_restore_does_not_revive_a_canary(agent: Guarded) -> None:
    await release(agent, {"pool": 0}, Instances=["w2"])
    await report(agent, "w2", 2)
    snapshot = (await agent.send("GET snapshot")).content
    await agent.ok("PUT release/abort/2")
    headers = {"X-Consul-Token": ROOT}
    assert (
        await agent.agent.http.put("/v1/snapshot", content=snapshot, headers=headers)
    ).is_success
    assert "snapshot was restored" in (await ended(agent, 2))["Reason"]
    assert seen(await read(agent, "w2")) == OLD


async def test_a_cache_that_lags_does_not_take_the_canary_back(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LocalView, "use", lambda *_: True)  # it is never read again
    assert seen(await read(agent, "w2", more="&stale")) == OLD
    await release(agent, {"pool": 6}, Instances=["w2"])
    first = await read(agent, "w2")
    assert seen(first) == (2, {"pool": 6})
    assert seen(await read(agent, "w2", more="&stale")) == OLD
    assert seen(await read(agent, "w2", first, "&wait=1ms")) == (2, None)


@pytest.mark.slow
async def test_the_cache_of_a_client_agent_keeps_the_instances_apart(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(guarded_agent())
        await release(server, OLD[1])
        settings: dict[str, Any] = {
            "node_name": "client",
            "retry_join": [f"127.0.0.1:{server.ports.serf_lan}"],
            "performance": {"rpc_hold_timeout": "200ms"},
        }
        client = await stack.enter_async_context(guarded_agent(None, (), tmp_path, **settings))
        await until(client.is_ready)
        await start_instances(client)

        async def caches(*wanted: Any) -> bool:
            return (
                *[seen(await read(client, it, more="&stale")) for it in ("w1", "w2")],
            ) == wanted

        await release(server, {"pool": 0}, Instances=["w1"])
        await until(lambda: caches((2, {"pool": 0}), OLD))
        await server.ok("PUT release/abort/2")
        await release(server, {"pool": 6}, Instances=["w2"])
        await until(lambda: caches(OLD, (3, {"pool": 6})))
        server.agent.node.stop("the servers are away")

        async def is_away() -> bool:
            return (await client.send("GET kv/a?stale")).status_code == 500

        await until(is_away)
        found = [seen(await read(client, each)) for each in ("w2", "w1", "new", "")]
        assert found == [(3, {"pool": 6}), OLD, OLD, OLD]


@pytest.mark.slow
async def test_from_another_datacenter(agent: Guarded) -> None:
    """Its agent has the same name as the node of the canary."""
    wan = [f"127.0.0.1:{agent.ports.serf_wan}"]
    async with guarded_agent(datacenter="dc2", primary_datacenter="dc1", retry_join_wan=wan) as far:

        async def is_joined() -> bool:
            return (await far.send("GET release/list?dc=dc1")).is_success

        await until(is_joined)
        await far.ok("PUT release/apply?dc=dc1", body=body({"pool": 6}, Instances=["w2"]))
        assert seen(await read(agent, "w2")) == (2, {"pool": 6})
        assert seen(await read(far, "w2", more="&dc=dc1")) == OLD
        await far.send("PUT appconfig/web/running?dc=dc1", body={"Instance": "w2", "Release": 2})
        assert (await far.ok("GET release/canary/2?dc=dc1"))["Phase"] == "waiting"
        assert (await far.ok("PUT release/abort/2?dc=dc1"))["State"] == "aborted"
