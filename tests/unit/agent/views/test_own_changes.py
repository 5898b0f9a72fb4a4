"""The answers of an agent show each change that it has confirmed."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import dns.asyncquery
import dns.message
import pytest

from registry.agent.views import own_changes
from registry.agent.views.own_changes import ANY_SERVICE, OwnChanges
from registry.agent.views.view import View, Views
from registry.errors import NoLeader
from registry.server.views import results
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.catalog.health import AllHealth, ServiceHealth
from registry.state.catalog.queries import ListServices
from registry.state.kv import KvGet
from support.access.guarded import Guarded, guarded_agent

WEB = ServiceHealth(name="web")
STALE = ReadOptions(mode="stale")


@pytest.fixture(autouse=True)
def changes_stay_recent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(own_changes, "SPREAD_S", 3600)
    monkeypatch.setattr(own_changes, "LEADER_WAIT_S", 30)


@asynccontextmanager
async def beside_a_leader(flags: tuple[str, ...], data_dir: Path) -> AsyncIterator[Guarded]:
    async with guarded_agent(acl={}) as leader:
        arguments = (*flags, f"-join=127.0.0.1:{leader.ports.serf_lan}", "-node=here")
        async with guarded_agent(None, arguments, data_dir, acl={}) as agent:
            await agent.until("health/node/here?stale")
            yield agent


async def instances(agent: Guarded) -> list[int]:
    """The number of passing instances of `web`, by each kind of answer."""
    counts = []
    for name in ("web.service.consul", "web.query.consul"):
        question = dns.message.make_query(name, "A")
        answer = await dns.asyncquery.udp(question, "127.0.0.1", 30, agent.ports.dns)
        counts.append(len(answer.answer))
    lists = ("health/service/web?passing", "health/services?service=web&passing")
    paths = [f"{path}&{mode}" for path in lists for mode in ("cached", "stale")]
    return counts + [len(await agent.ok(f"GET {path}")) for path in paths]


@pytest.mark.parametrize("flags", [(), ("-server",)], ids=["client", "follower"])
async def test_a_confirmed_change_is_in_the_next_answer(
    flags: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(results, "PAUSE_S_MIN", 3600)  # so the views of a client fall behind
    monkeypatch.setattr(results, "PAUSE_S_MAX", 3600)
    service = {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}
    steps = [
        ("service/register", service, 1),
        ("check/fail/service:web", None, 0),
        ("check/pass/service:web", None, 1),
        ("service/deregister/web", None, 0),
    ]
    async with beside_a_leader(flags, tmp_path) as agent:
        await agent.ok("POST query", body={"Name": "web", "Service": {"Service": "web"}})
        await agent.until("query?stale")
        for path, body, count in steps * 2:
            for _ in range(3):  # so the replies are cached
                await instances(agent)
            await agent.ok(f"PUT agent/{path}", body=body)
            assert await instances(agent) == [count] * 6, path


async def test_a_removal_concerns_only_its_own_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    noted: list[str] = []
    monkeypatch.setattr(OwnChanges, "note", lambda _, service: noted.append(service))
    async with beside_a_leader((), tmp_path) as agent:
        service = {"Name": "web", "ID": "web-1", "Check": {"TTL": "1h"}}
        await agent.ok("PUT agent/service/register", body=service)
        await agent.ok("PUT agent/check/register", body={"Name": "disk", "TTL": "1h"})
        for path, concerned in [
            ("check/deregister/service:web-1", "web"),
            ("service/deregister/web-1", "web"),
            ("check/deregister/disk", ANY_SERVICE),
        ]:
            noted.clear()
            await agent.ok(f"PUT agent/{path}")
            assert noted == [concerned], path


@pytest.mark.parametrize(
    ("service", "query", "is_concerned"),
    [
        ("Web", WEB, True),
        ("db", WEB, False),
        (ANY_SERVICE, WEB, True),
        ("db", ListServices(), True),
        ("db", AllHealth(names=("web", "DB")), True),
        ("db", AllHealth(names=("web",)), False),
        (ANY_SERVICE, AllHealth(), False),
        (ANY_SERVICE, KvGet(key=b"a"), False),
    ],
)
def test_a_change_concerns_only_the_queries_that_may_show_it(
    service: str, query: Query, is_concerned: bool
) -> None:
    own = OwnChanges()
    own.note(service)
    assert bool(own.changed_at_s(query)) == is_concerned


def test_a_change_is_forgotten_when_it_has_spread(monkeypatch: pytest.MonkeyPatch) -> None:
    own = OwnChanges()
    own.note("web")
    monkeypatch.setattr(own_changes, "SPREAD_S", -1)
    assert not own.changed_at_s(WEB)
    assert not own.recent


def view_after_a_change(leader: AsyncMock, age_ms: int = 0) -> View:
    views = Views(Mock(read=leader))
    views.note_own_change("web")
    return View(views, WEB, "", ReadResult(index=1, value=[], last_contact_ms=age_ms))


async def test_the_leader_is_asked_once_about_a_view_that_has_its_rows() -> None:
    view = view_after_a_change(leader := AsyncMock(return_value=ReadResult(index=3, value=[])))
    assert await asyncio.gather(view.with_own_changes(), view.with_own_changes()) == [view, view]
    assert (leader.await_count, view.may_lack_own_change()) == (1, False)
    view.result = ReadResult(index=2, value=["an instance that has gone since"])
    assert view.may_lack_own_change()


async def test_a_kept_view_asks_the_leader_again_only_if_that_had_newer_rows() -> None:
    leader = AsyncMock(return_value=ReadResult(index=3, value=["new"]))
    view = view_after_a_change(leader, age_ms=5000)
    assert not view.may_lack_own_change()
    await view.with_own_changes()
    assert view.may_lack_own_change()


async def test_a_view_is_the_last_answer_again_when_the_change_is_undone() -> None:
    answers = [ReadResult(index=2, value=["new"]), ReadResult(index=3, value=[])]
    view = view_after_a_change(AsyncMock(side_effect=answers))
    await view.with_own_changes()
    assert view.is_overtaken
    await view.with_own_changes()
    assert not view.is_overtaken


async def test_a_view_answers_if_the_leader_fails_after_a_change() -> None:
    view = view_after_a_change(AsyncMock(side_effect=NoLeader))
    assert await view.with_own_changes() is view
    assert not view.may_lack_own_change()


async def test_a_stale_read_needs_no_leader_after_a_change() -> None:
    own = OwnChanges()
    stale = ReadResult(index=1, value=[])
    own.note("web")
    backend = Mock(read=AsyncMock(side_effect=[NoLeader, stale]))
    assert await own.read(backend, WEB, STALE, "") is stale
