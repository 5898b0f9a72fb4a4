"""Reports of instances, through whole agents."""

import asyncio
import gzip
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import pytest

from registry.errors import NoLeader
from registry.features.appconfig.serve import report_outbox
from registry.features.appconfig.serve.report_command import APPLICATIONS_MAX, StoreReports
from registry.features.appconfig.serve.report_outbox import Outbox
from registry.state.base import Refused
from support.access.configured import after, client_of, get, release
from support.access.guarded import AS_ROOT, ROOT, Guarded
from support.fixtures.options import Options
from support.timing.waiting import until


def files(pool: int, services: str = "front") -> dict[str, str]:
    manifest = f"rollout: {{applications: {{web: {{services: [{services}]}}}}}}"
    return {"web/default.yaml": f"pool: {pool}", "web/motd": "hello", "registry.yaml": manifest}


@pytest.fixture
def agent_options(monkeypatch: pytest.MonkeyPatch) -> Options:
    monkeypatch.setattr(report_outbox, "LINGER_S", 0)
    monkeypatch.setattr(report_outbox, "KEPT_MAX", 48)
    return {"prepare": lambda agent: release(agent, files(1))}


@pytest.fixture
def writes(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of reports in each applied command."""
    sizes: list[int] = []
    apply = StoreReports.apply
    monkeypatch.setattr(
        StoreReports, "apply", lambda it, tx: sizes.append(len(it.all_notices)) or apply(it, tx)
    )
    return sizes


async def register(agent: Guarded, instance: str, node: str = "far", service: str = "web") -> None:
    await agent.register(node, instance, Service={"Service": service, "ID": instance})


async def put(agent: Guarded, instance: str, token: str = ROOT, **more: object) -> httpx.Response:
    body = {"Instance": instance, "Release": 1, **more}
    return await agent.send("PUT appconfig/web/running", token, body)


async def flush(agent: Guarded, token: str = ROOT) -> None:
    """Return when the token's earlier reports are sent. The first may share their batch."""
    for _ in range(2):
        await put(agent, "nobody", token)


async def states(agent: Guarded) -> dict[str, str]:
    rows = (await agent.ok("GET release/status/web"))["Instances"]
    return {
        f"{each['Node']}/{each['Instance']}": f"{each['State']} {each['Release']}"
        for each in rows
        if "State" in each
    }


async def shows(agent: Guarded, expected: dict[str, str]) -> None:
    async def is_so() -> bool:
        return await states(agent) == expected

    await until(is_so, str(expected))


async def follow(agent: Guarded, parameters: str) -> httpx.Response:
    """Read as a program that asks for changes."""
    answer = await get(agent, f"web?{parameters}", etag='"former"')
    await flush(agent)
    return answer


async def canary(agent: Guarded, instance: str, pool: int = 2) -> None:
    strategy = {
        "Steps": [f"id:{instance}", "all"],
        "Bake": "1h",
        "Timeout": "1h",
    }
    made = await release(agent, files(pool), Rollout=strategy)
    await agent.until(f"release/rollout/web?release={made['Number']}", lambda it: it["Taken"])


async def follows(agent: Guarded) -> bool:
    await flush(agent)
    (row,) = (await agent.ok("GET release/status/web"))["Instances"]
    return "Follows" in row


async def pool(agent: Guarded, parameters: str) -> Any:
    return (await get(agent, f"web?{parameters}")).json()["pool"]


async def test_a_read_is_a_report_and_a_write_only_after_a_change(
    agent: Guarded, writes: list[int]
) -> None:
    await register(agent, "w1", service="front")
    target = "web?instance=w1&profile=prod,eu"
    for more in ("masked", "report=false"):
        await get(agent, f"{target}&{more}")
    await flush(agent)
    assert not writes
    first = await get(agent, target, etag='"former"')
    for more in ("format=env", "file=motd", after(first, "1ms")):
        await flush(agent)
        assert (await get(agent, f"{target}&{more}")).is_success
    await flush(agent)
    (row,) = (await agent.ok("GET release/status/web"))["Instances"]
    assert (row["Service"], row["Profiles"], row["State"]) == ("front", ["prod", "eu"], "fetched")
    assert (row["Digest"], writes) == (first.headers["X-Registry-Digest"], [1])
    change = release(agent, files(2), Now=True)
    await asyncio.gather(get(agent, f"{target}&{after(first)}"), change)
    await shows(agent, {"far/w1": "fetched 2"})
    for _ in range(2):
        await put(agent, "w1", Release=2)
    assert (await states(agent), writes) == ({"far/w1": "applied 2"}, [1, 1, 1])


@pytest.mark.parametrize("service", ["web:read", "other:write"])
async def test_a_report_needs_write_on_the_service(agent: Guarded, service: str) -> None:
    await register(agent, "w1")
    token = await agent.token(key="config/web/:read", service=service)
    assert (await get(agent, "web?instance=w1", token)).is_success
    assert (await put(agent, "w1", token, Node="far")).status_code == 403
    await flush(agent, token)
    assert not await states(agent)


async def test_an_error_and_a_digest_need_read_on_all_layers(agent: Guarded) -> None:
    await register(agent, "w1")
    await put(agent, "w1", Error="invalid", Setting="pool", Digest="abc")
    reader = await agent.token(key="config/web/default/:read", service=":read", node=":read")
    for token, shown in (ROOT, ("invalid: pool", "abc")), (reader, ("<hidden>", None)):
        (row,) = (await agent.ok("GET release/status/web", token))["Instances"]
        assert (row["Error"], row.get("Digest")) == shown


@pytest.mark.parametrize(
    ("error", "setting", "stored"),
    [
        ("ValueError", "db.hosts[0]", "ValueError: db.hosts"),
        ("missing", "db.s3cr3t", "missing: db"),
        ("cannot reach pg://u:s3cr3t@db", "pg://u:s3cr3t@db", "other"),
        ("s3cr3t", "s3cr3t", "other"),
        ("ValueError: s3cr3t", "db.hosts=s3cr3t", "other: db"),
    ],
)
async def test_no_text_of_a_rejection_is_stored(
    agent: Guarded, error: str, setting: str, stored: str
) -> None:
    await release(agent, files(1) | {"web/default.yaml": "db: {hosts: [a]}"})
    await register(agent, "w1")
    await put(agent, "w1", Release=2)
    await canary(agent, "w1")
    await put(agent, "w1", Release=2, Rejected=3, Error=error, Setting=setting)
    rollout = await agent.until("release/rollout/web?release=3", lambda it: it["State"] == "failed")
    assert rollout["Instances"][0]["Error"] == stored
    snapshot = gzip.decompress((await agent.send("GET snapshot")).content)
    assert stored.encode() in snapshot
    assert b"s3cr3t" not in snapshot


async def test_another_service_reports_only_for_its_own_instances(agent: Guarded) -> None:
    await register(agent, "w1")
    await register(agent, "s1", service="stranger")
    await put(agent, "w1")
    await canary(agent, "w1")
    token = await agent.token(key=":read", service="stranger:write")
    assert (
        await put(agent, "w1", token, Node="far", Error="exited", Rejected=2)
    ).status_code == 403
    assert (await put(agent, "s1", token)).is_success
    assert await states(agent) == {"far/w1": "applied 1", "far/s1": "applied 1"}
    assert (await agent.ok("GET release/rollout/web"))["State"] == "running"


@pytest.mark.parametrize("confirms", [False, True])
async def test_a_plain_read_does_not_replace_the_report_of_a_follower(
    agent: Guarded, confirms: bool
) -> None:
    await register(agent, "w1")
    await follow(agent, "instance=w1&profile=prod")
    await (put(agent, "w1") if confirms else flush(agent))
    await release(agent, files(2), Now=True)
    before = (await agent.ok("GET release/status/web"))["Instances"]
    for token in ROOT, await agent.token(key=":read", service=":write"):
        for profile in ("prod", "dev"):
            assert (await get(agent, f"web?instance=w1&profile={profile}", token)).is_success
            await flush(agent, token)
    assert (await agent.ok("GET release/status/web"))["Instances"] == before


async def test_reports_share_entries_and_each_has_its_own_result(
    agent: Guarded, writes: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    own = [f"w{n}" for n in range(34)]
    await asyncio.gather(
        *(register(agent, each) for each in own), register(agent, "o", service="front")
    )
    token = await agent.token(key=":read", service="web:write")
    send_all = Outbox._send_all

    async def when_all_are_there(outbox: Outbox, *arguments: Any) -> None:
        await until(lambda: len(outbox._entries) == len(own) + 3)
        await send_all(outbox, *arguments)

    monkeypatch.setattr(Outbox, "_send_all", when_all_are_there)
    _, foreign, unknown, *others = await asyncio.gather(
        put(agent, "lends-no-token"),
        *(put(agent, each, token, Node="far") for each in ("o", "unknown", *own)),
    )
    assert (foreign.status_code, unknown.headers["X-Registry-Waiting"]) == (403, "true")
    assert all(each.is_success and "X-Registry-Waiting" not in each.headers for each in others)
    assert await states(agent) == {f"far/{each}": "applied 1" for each in own}
    assert sorted(writes) == [2, 32]


async def test_an_instance_reports_about_a_limited_number_of_applications(agent: Guarded) -> None:
    apps = [f"app{number}" for number in range(APPLICATIONS_MAX + 1)]
    listed = {f"{app}/default.yaml": "a: 1" for app in apps}
    await release(agent, files(1) | listed | {"registry.yaml": "rollout: {services: [front]}"})
    await register(agent, "w1", service="front")
    body = {"Instance": "w1", "Release": 2}
    statuses = [await agent.status(f"PUT appconfig/{app}/running", body=body) for app in apps]
    assert statuses == [200] * APPLICATIONS_MAX + [400]


async def test_a_known_instance_needs_the_permission_again(agent: Guarded) -> None:
    await register(agent, "w1")
    token = await agent.token(key=":read", service="web:write")
    assert (await put(agent, "w1", token)).is_success
    await agent.change(token, key=":read")
    assert (await put(agent, "w1", token, Release=2)).status_code == 403


async def test_a_read_does_not_depend_on_its_report(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    answered = asyncio.Event()
    write = Outbox._write

    async def fail_once(*arguments: object) -> None:
        await answered.wait()
        monkeypatch.setattr(Outbox, "_write", write)
        raise NoLeader

    monkeypatch.setattr(Outbox, "_write", fail_once)
    await register(agent, "w1")
    assert await pool(agent, "instance=w1") == 1
    answered.set()
    await shows(agent, {"far/w1": "fetched 1"})


async def test_a_request_ends_although_each_write_is_refused(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(StoreReports, "apply", lambda *_: Refused("no"))
    monkeypatch.setattr(report_outbox, "retry_pause_s", lambda *_: 0)
    await register(agent, "w1")
    assert "the servers refuse the report" in (await put(agent, "w1")).text


# Whether a program follows, and what it rejects


async def test_a_program_follows_from_its_first_blocking_read(
    agent: Guarded, writes: list[int]
) -> None:
    await register(agent, "w1")
    first = await get(agent, "web?instance=w1")
    assert not await follows(agent)
    for more in (after(first, "1ms"), "", "node=far", after(first, "1ms")):
        await get(agent, f"web?instance=w1&{more}")
        assert await follows(agent)
    assert writes == [1, 1]
    await put(agent, "w1", Follows=False)
    assert not await follows(agent)
    await put(agent, "w1")
    assert await follows(agent)


@pytest.mark.parametrize(("parameter", "expected"), [("", False), ("index=1", True)])
async def test_repeated_reads_follow_only_with_an_index(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch, parameter: str, expected: bool
) -> None:
    """Without one, they may be the starts of a program that reads only once."""
    await register(agent, "w1")
    for now_s in range(0, 30, 5):
        monkeypatch.setattr(report_outbox, "time", Mock(monotonic=Mock(return_value=now_s)))
        assert await pool(agent, f"instance=w1&{parameter}") == 1
        assert await follows(agent) == expected


@pytest.mark.parametrize("names_it", [False, True])
async def test_a_rejection_counts_for_its_own_release(
    agent: Guarded, names_it: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.features.appconfig.rollout.decisions.STABLE_MS", 100)
    await register(agent, "w1")
    await put(agent, "w1")
    for number in (2, 3):
        await canary(agent, "w1", pool=number)
        if number == 3:
            for late in ({}, {"Error": "exited", "Rejected": 2}, {"Rejected": 2}):
                await put(agent, "w1", **{"Error": "no", **late})
            assert not (await agent.ok("GET release/rollout/web?release=3"))["Instances"][0][
                "Error"
            ]
        if not names_it:
            assert await pool(agent, "instance=w1") == number
        await put(agent, "w1", Error="no", Rejected=number * names_it)
        await agent.until(
            f"release/rollout/web?release={number}", lambda it: it["State"] == "failed"
        )


# Waiting for the instance


async def test_a_report_waits_for_its_instance_and_comes_back(agent: Guarded) -> None:
    await get(agent, "web?instance=w1")
    await put(agent, "w2")
    for _ in range(2):
        await agent.ok("PUT agent/service/register", body={"Name": "web", "ID": "w1"})
        await register(agent, "w2", service="front")
        await shows(agent, {"test-node/w1": "fetched 1", "far/w2": "applied 1"})
        await agent.ok("PUT agent/service/deregister/w1")
        await agent.ok("PUT catalog/deregister", body={"Node": "far"})
        await shows(agent, {})


async def test_a_report_comes_back_after_a_restore(agent: Guarded) -> None:
    for instance in ("w1", "w2"):
        await register(agent, instance)
    await put(agent, "w2")
    snapshot = (await agent.send("GET snapshot")).content
    await get(agent, "web?instance=w1")
    await put(agent, "w2", Error="no")
    await shows(agent, expected := {"far/w1": "fetched 1", "far/w2": "rejected 1"})
    assert (await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).is_success
    await shows(agent, expected)


async def test_a_report_waits_for_a_limited_time(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    await put(agent, "old")
    expire = Outbox._expire

    def later(outbox: Outbox) -> None:
        for entry in outbox._entries.values():
            entry.made_s -= report_outbox.KEPT_S * (entry.notice.instance == "old")
        expire(outbox)

    monkeypatch.setattr(Outbox, "_expire", later)
    await put(agent, "new")
    for instance in ("old", "new"):
        await register(agent, instance)
    await shows(agent, {"far/new": "applied 1"})


async def test_a_token_with_many_reports_displaces_only_its_own(agent: Guarded) -> None:
    hostile = await agent.token(key=":read", service=":write")
    await get(agent, "web?instance=quiet")
    for number in range(report_outbox.KEPT_MAX + 1):
        assert await agent.status(f"GET appconfig/web?instance=h{number}", hostile) == 200
    for instance in ("h0", "quiet", "h9"):
        await register(agent, instance)
    await shows(agent, {"far/quiet": "fetched 1", "far/h9": "fetched 1"})


# Which instance is meant


async def test_an_id_on_several_nodes_needs_its_node(agent: Guarded) -> None:
    for node in ("a", "b"):
        await register(agent, "w", node)
        await follow(agent, f"instance=w&node={node}")
    await canary(agent, "a/w")
    assert [await pool(agent, f"instance=w&node={each}") for each in ("a", "b", "")] == [2, 1, 1]
    assert (await put(agent, "w")).status_code == 409
    await follow(agent, "instance=w&node=a")
    await shows(agent, {"a/w": "fetched 2", "b/w": "fetched 1"})


async def test_another_team_cannot_take_an_id(agent: Guarded) -> None:
    await register(agent, "w", service="front")
    await register(agent, "w", "other", "hostile")
    await put(agent, "w", await agent.token(key=":read", service="front:write"))
    assert await states(agent) == {"far/w": "applied 1"}


async def test_a_local_program_is_not_its_namesake_at_another_agent(agent: Guarded) -> None:
    await register(agent, "web")
    await agent.register("far", "web", Check={"Name": "serfHealth", "Status": "passing"})
    await follow(agent, "instance=web&node=far")
    await canary(agent, "far/web")
    assert await pool(agent, "instance=web") == 1
    await flush(agent)
    await agent.ok("PUT agent/service/register", body={"Name": "web"})
    await shows(agent, {"far/web": "fetched 1", "test-node/web": "fetched 1"})


@pytest.mark.parametrize("confirms", [False, True])
async def test_a_fetch_runs_a_canary_only_for_a_client_that_never_says_more(
    agent: Guarded, confirms: bool
) -> None:
    await register(agent, "w1", service="front")
    first = await follow(agent, "instance=w1")
    await (put(agent, "w1") if confirms else flush(agent))
    tried, _ = await asyncio.gather(
        get(agent, f"web?instance=w1&{after(first)}", etag=first.headers["ETag"]),
        canary(agent, "w1"),
    )
    assert (tried.json(), tried.headers["X-Registry-Canary"]) == ({"pool": 2}, "true")
    await shows(agent, {"far/w1": "fetched 2"})
    assert (await agent.ok("GET release/rollout/web?release=2"))["Ready"] == (not confirms)
    await put(agent, "w1", Release=2)
    assert (await agent.ok("GET release/rollout/web?release=2"))["Ready"] == 1


@pytest.mark.slow
async def test_a_client_may_change_its_agent(agent: Guarded, tmp_path: Path) -> None:
    async with client_of(agent, tmp_path) as client:
        await follow(client, "instance=w1")
        await agent.ok("PUT agent/service/register", body={"Name": "web", "ID": "w1"})
        await shows(agent, {"test-node/w1": "fetched 1"})
        await canary(agent, "w1")
        tried = await follow(agent, "instance=w1")
        assert await pool(client, "instance=w1&report=false") == 2
        await shows(agent, {"test-node/w1": "fetched 2"})
        await agent.ok("PUT release/apply", body={"Rollback": {"Application": "web"}, "Now": True})
        assert await pool(client, f"instance=w1&{after(tried)}") == 1
        await shows(agent, {"test-node/w1": "fetched 1"})


async def test_a_long_name_does_not_slow_down_a_rejection(agent: Guarded) -> None:
    await release(agent, files(1) | {"long/default.json": f'{{"a{"." * 300_000}": 1}}'})
    body = {"Instance": "w1", "Error": "invalid", "Setting": "unknown"}
    async with asyncio.timeout(10):  # to hash each of the name's beginnings would take a minute
        await agent.ok("PUT appconfig/long/running", body=body)
