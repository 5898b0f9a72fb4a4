"""Reads of configurations through whole agents."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from registry.agent.views.view import Views
from registry.errors import OverLimit
from registry.features.appconfig.serve import agent_reads
from registry.features.appconfig.serve.sources_query import ReadSources
from registry.http.cache.coalesced_read import CoalescedRead
from registry.http.dispatch import pipeline
from registry.runtime.sandbox import in_sandbox
from registry.server.reads.cache_validator import CacheValidator
from support.access.configured import after, client_of, get, override, release
from support.access.guarded import Guarded, guarded_agent, rules
from support.timing.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")

PAGE = "<html><script>alert(1)</script></html>\n"
WEB = {
    "_shared/default.yaml": "log: {level: info}",
    "web/default.yaml": "db: {name: shop, host: localhost}",
    "web/prod.yaml": "db: {host: db.prod}  # a comment",
    "web/page.html": PAGE,
}


@pytest_asyncio.fixture(loop_scope="module")
async def agent(shared_agent: Guarded, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Guarded]:
    """It sends no reports, whose wait for instances would count as a blocking read."""
    monkeypatch.setattr(agent_reads, "_report", lambda *_: None)
    await release(shared_agent, WEB)
    yield shared_agent
    await shared_agent.ok("PUT release/apply", body={"Remove": "default", "Force": True})


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """The query of each wait that a request has begun."""
    begun: list[object] = []
    join = CoalescedRead._join

    def noted(wait: CoalescedRead, query: object, *arguments: Any) -> Any:
        begun.append(query)
        return join(wait, query, *arguments)

    monkeypatch.setattr(CoalescedRead, "_join", noted)
    return begun


@pytest.fixture
def renderings(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """The style of each job that a read has given to the sandbox."""
    jobs: list[object] = []
    monkeypatch.setattr(
        agent_reads, "in_sandbox", lambda *given: jobs.append(given[-1]) or in_sandbox(*given)
    )
    return jobs


async def test_the_configuration_of_an_application(agent: Guarded) -> None:
    assert await agent.ok("GET appconfig/web?instance=other&profile=without-a-file") == {
        "log": {"level": "info"},
        "db": {"name": "shop", "host": "localhost"},
    }
    assert await agent.ok("GET appconfig/web?profile=prod&instance=one&format=variables") == {
        "LOG_LEVEL": "info",
        "DB_NAME": "shop",
        "DB_HOST": "db.prod",
    }
    origins = await agent.ok("GET appconfig/web?profile=prod&origins")
    assert origins["db.host"] == {"Value": "db.prod", "Key": "web/prod.yaml"}


async def test_the_digest_is_that_of_the_result_in_any_format(agent: Guarded) -> None:
    targets = ("format=toml", "format=env", "origins&profile=none", "profile=prod")
    answers = [await get(agent, f"web?{each}") for each in targets]
    *same, other = (each.headers["X-Registry-Digest"] for each in answers)
    assert (len(set(same)), other in same) == (1, False)
    assert len({each.headers["ETag"] for each in answers}) == len(targets)


async def test_a_group_outlasts_the_request_that_began_it(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiting: list[CoalescedRead] = []
    join = CoalescedRead._join

    async def noted(wait: CoalescedRead, *arguments: Any) -> Any:
        waiting.append(wait)
        try:
            return await join(wait, *arguments)
        finally:
            waiting.remove(wait)

    monkeypatch.setattr(CoalescedRead, "_join", noted)
    target = f"web?{after(await get(agent, 'web'))}"
    async with asyncio.TaskGroup() as group:
        first = group.create_task(get(agent, target))
        await until(lambda: len(waiting) == 1)
        server = waiting[0]._request.agent.own_server.cache_validator
        assert server is not None
        second = group.create_task(get(agent, target))
        await until(lambda: len(waiting) == server.reads.blocking == 2)
        first.cancel()
        await until(lambda: len(waiting) == server.reads.blocking == 1)
        await override(agent, "db.name", "store")
    assert second.result().json()["db"]["name"] == "store"
    await until(lambda: server.reads.blocking == 0)


async def test_a_rendering_may_take_most_of_the_budget(
    renderings: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise each request renders the largest configurations again, also each that waits."""
    monkeypatch.setattr(agent_reads, "CACHE_BYTES_MAX", 40_000)
    async with guarded_agent() as agent:
        await release(agent, {"web/default.yaml": f"a: {'x' * 30_000}"})
        for target in ("web", "web", "web?profile=none&instance=any"):
            assert len((await get(agent, target)).content) > 30_000
    assert len(renderings) == 1


@pytest.mark.parametrize(("kept_s", "jobs"), [(600, 1), (0, 3)])
async def test_the_error_of_a_killed_child_is_kept_for_a_time(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch, kept_s: int, jobs: int
) -> None:
    calls = []

    async def killed(*arguments: object) -> None:
        calls.append(arguments)
        raise OverLimit("it needs too much time")

    await override(agent, "kept", str(kept_s))
    monkeypatch.setattr(agent_reads, "in_sandbox", killed)
    monkeypatch.setattr(agent_reads, "FAILURE_KEPT_S", kept_s)
    answers = [await get(agent, "web") for _ in range(3)]
    assert {(each.status_code, each.text) for each in answers} == {(422, "it needs too much time")}
    assert len(calls) == jobs


async def test_a_default_read_has_the_last_write_although_its_view_is_not_cached(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on a follower that lags, and caches nothing because it records the usage of tokens."""
    results = []
    read = Views.read

    async def lagging(*arguments: Any) -> object:
        results.append(await read(*arguments))
        return results[0]

    monkeypatch.setattr(CacheValidator, "permissions_of", lambda *_: None)
    monkeypatch.setattr(Views, "read", lagging)
    assert "shop" in (await get(agent, "web")).text
    await override(agent, "db.name", "store")
    assert "shop" in (await get(agent, "web?stale")).text
    assert "store" in (await get(agent, "web")).text


@pytest.mark.parametrize("denied", ["web/profile/prod/", "web/profile/prod/db/host"])
async def test_a_layer_that_the_token_may_not_read_is_refused(agent: Guarded, denied: str) -> None:
    token = await agent.token(key=f":read config/{denied}:deny")
    answer = await get(agent, "web?profile=prod", token)
    assert (answer.status_code, "localhost" in answer.text) == (403, False)
    assert (await get(agent, "web", token)).status_code == 200


async def test_a_denial_does_not_tell_what_exists(agent: Guarded) -> None:
    token = await agent.token(key="config/web/default/:read")
    for target in ("web?profile=prod", "web?profile=none", "none"):
        assert (await get(agent, target, token)).status_code == 403


@pytest.mark.parametrize(
    ("target", "status", "text"),
    [
        ("wbe", 404, "there is no configuration for wbe: release its files with `registry release"),
        ("web?file=none.xml", 404, "web has no file 'none.xml'"),
        ("web?file=", 400, "invalid file name"),
        ("web?format=xml", 400, "unknown format: xml; known formats: json, yaml, toml"),
        ("web?format=env&origins", 400, "origins needs the format json or yaml"),
        ("web?report=no", 400, "report must be true or false"),
        ("web?instance=%00", 400, "invalid names"),
        ("", 400, "Missing application name"),
        ("team/web", 400, "invalid application name"),
        ("web?profile=a/b", 400, "a profile must not contain a slash"),
    ],
)
async def test_typos(agent: Guarded, target: str, status: int, text: str) -> None:
    answer = await get(agent, target)
    assert (answer.status_code, answer.text[: len(text)]) == (status, text)


# Whole files


async def test_a_file_is_served_whole_and_never_as_a_page(
    agent: Guarded, waits: list[object]
) -> None:
    first = await get(agent, "web?file=page.html")
    assert (first.text, first.headers["Content-Type"]) == (PAGE, "application/octet-stream")
    assert first.headers["X-Content-Type-Options"] == "nosniff"
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(get(agent, f"web?file=page.html&{after(first)}"))
        await until(lambda: waits)
        await release(agent, WEB | {"web/page.html": "new"})
    assert waiting.result().text == "new"


# Secrets


async def test_a_secret_needs_its_permission_and_is_never_kept(
    agent: Guarded, renderings: list[object]
) -> None:
    await override(agent, "db.name", "hunter2", Secret=True)
    for jobs in (2, 3):
        answer = await get(agent, "web")
        assert (answer.json()["db"]["name"], len(renderings)) == ("hunter2", jobs)
    assert answer.headers["X-Registry-Secrets"] == "true"
    assert answer.headers["Cache-Control"] == "no-store"
    token = await agent.token(key=":read")
    denied = await get(agent, "web", token, answer.headers["ETag"])
    assert (denied.status_code, "it lacks read-secret" in denied.text) == (403, True)
    masked = await get(agent, "web?masked", token, answer.headers["ETag"])
    assert masked.json()["db"] == {"name": "<hidden>", "host": "localhost"}
    assert "X-Registry-Secrets" not in masked.headers


async def test_no_header_follows_from_the_value_of_a_secret(agent: Guarded) -> None:
    seen = set()
    for value in ("guess", "other", "guess"):
        await override(agent, "password", value, Secret=True)
        headers = (await get(agent, "web")).headers
        seen |= {headers["ETag"], headers["X-Registry-Digest"]}
    assert len(seen) == 6


async def test_a_read_starts_again_if_its_secret_is_purged(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = await override(agent, "db.name", "first", Secret=True)
    revealed = agent_reads.Renderer._revealed

    async def after_a_change(*arguments: Any) -> Any:
        monkeypatch.undo()
        await override(agent, "db.name", "second", Secret=True)
        await override(agent, "db.host", "new")
        await agent.ok(f"PUT release/purge/{first['Number']}")
        return await revealed(*arguments)

    monkeypatch.setattr(agent_reads.Renderer, "_revealed", after_a_change)
    assert (await agent.ok("GET appconfig/web"))["db"] == {"name": "second", "host": "new"}


# Waiting


async def test_a_deleted_token_gets_nothing_from_the_cache(
    agent: Guarded, waits: list[object]
) -> None:
    token = await agent.issue(rules(key=":read"))
    first = await get(agent, "web", token.secret)
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(get(agent, f"web?{after(first)}", token.secret))
        await until(lambda: waits)
        await agent.ok(f"DELETE acl/token/{token.accessor}")
    later = [await get(agent, f"web?{mode}", token.secret) for mode in ("", "stale", "index=1")]
    assert {each.status_code for each in (waiting.result(), *later)} == {403}


async def test_etag(agent: Guarded) -> None:
    first = await get(agent, "web")
    etag = first.headers["etag"]
    for known in (etag, etag.removeprefix("W/"), f'"x", {etag}', "*"):
        same = await get(agent, "web", etag=known)
        assert (same.status_code, same.text, same.headers["etag"]) == (304, "", etag)
    assert (await get(agent, f"web?{after(first, '1ms')}", etag=etag)).status_code == 304
    assert (await get(agent, f"web?{after(first, '1ms')}")).text == first.text
    assert (await get(agent, "web?index=999999&wait=1m", etag='"old"')).status_code == 200


@pytest.mark.parametrize(
    ("instance", "scope"),
    [
        ("", {}),
        ("one", {"Profile": "prod"}),
    ],
)
async def test_only_its_own_release_ends_a_wait(
    agent: Guarded, waits: list[object], instance: str, scope: dict[str, str]
) -> None:
    target = f"web?profile=prod&instance={instance}"
    first = await get(agent, target)
    async with asyncio.TaskGroup() as group:
        asked = get(agent, f"{target}&{after(first)}", etag=first.headers["etag"])
        waiting = group.create_task(asked)
        await until(lambda: waits)
        await release(agent, {"other/default.yaml": f"a: {after(first)}"}, Only=["other"])
        await agent.ok("PUT kv/config/web/default/db/host", body="an ordinary key")
        await override(agent, "new", "changed", **scope)
    assert waiting.result().json()["new"] == "changed"


async def test_a_shared_response_reaches_only_the_requests_that_it_fits(
    agent: Guarded, waits: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    finished = []
    format_body = pipeline.format_body
    first = await get(agent, "web")
    variants = ("instance=a", "instance=b", "pretty=false", "format=env")
    async with asyncio.TaskGroup() as group:
        targets = (f"web?{each}&{after(first)}" for each in variants)
        tasks = [group.create_task(get(agent, each)) for each in targets]
        await until(lambda: len(waits) == len(tasks))
        monkeypatch.setattr(
            pipeline, "format_body", lambda *given: finished.append(given[0]) or format_body(*given)
        )
        await override(agent, "db.name", "store")
    a, b, compact, env = (each.result().text for each in tasks)
    assert a == b != compact
    assert json.loads(a) == json.loads(compact)
    assert "store" in a
    assert "DB_NAME=store" in env
    assert sum("ETag" in dict(each.headers) for each in finished) == 3  # one for a and b


@pytest.mark.parametrize(("app", "status"), [("web", 422), ("late", 404)])
async def test_a_reader_waits_for_a_repair(
    agent: Guarded, waits: list[object], app: str, status: int
) -> None:
    await release(agent, {"web/default.yaml": "a: null"})
    broken = await get(agent, f"{app}?format=toml")
    assert broken.status_code == status
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(get(agent, f"{app}?format=toml&{after(broken)}"))
        await until(lambda: waits)
        await release(agent, {f"{app}/default.yaml": "a: 1"})
    assert waiting.result().status_code == 200


async def test_a_reader_waits_for_the_first_release_of_a_cluster(waits: list[object]) -> None:
    async with guarded_agent() as agent, asyncio.TaskGroup() as group:
        missing = await get(agent, "web")
        assert missing.status_code == 404
        waiting = group.create_task(get(agent, f"web?{after(missing)}"))
        await until(lambda: waits)
        await release(agent, WEB)
        assert (await waiting).status_code == 200


@pytest.mark.slow
async def test_a_client_agent_shares_its_work_and_outlasts_the_servers(
    waits: list[object], renderings: list[object], tmp_path: Path
) -> None:
    async with guarded_agent() as server, client_of(server, tmp_path) as client:
        await release(server, WEB)
        token = await server.token(key=":read", service="web:write")
        first = await get(client, "web", token)
        async with asyncio.TaskGroup() as group:
            targets = [f"web?instance=i{number}&{after(first)}" for number in range(60)]
            followers = [group.create_task(get(client, each, token)) for each in targets]
            await until(lambda: len(waits) == len(followers))
            await override(server, "db.name", "store")
        assert {each.result().json()["db"]["name"] for each in followers} == {"store"}
        assert (set(waits), len(renderings)) == ({ReadSources(app="web")}, 2)

        server.agent.node.stop("the servers are away")

        async def is_away() -> bool:
            return (await client.send("GET kv/names/db?stale")).status_code == 500

        await until(is_away)
        cached = await get(client, "web?instance=new&format=env", token)
        assert "DB_NAME=store" in cached.text
        assert (await get(client, f"web?{after(cached, '1ms')}", token)).status_code == 200
        assert (await get(client, "web?consistent", token)).status_code == 500
        assert (await get(client, "web", "another-token")).status_code != 200
