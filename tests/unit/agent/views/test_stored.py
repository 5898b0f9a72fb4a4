"""The file of views: what it keeps, and when it is ignored."""

import time
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from registry.agent.client_backend import ClientBackend
from registry.agent.local.state import LocalState
from registry.agent.views import views_file
from registry.agent.views.outage import OutageViews
from registry.agent.views.views_file import AGE_S_MAX, Known, StoredViews, ViewFile
from registry.config.values import AgentConfig
from registry.errors import NoLeader, WaitedTooLong
from registry.rpc.pool import Pool, RpcPoolSettings
from registry.rpc.stream import Hello
from registry.runtime.background import Unthrottled
from registry.server.views.messages import TokenTerms
from registry.state.base import ReadResult
from registry.state.catalog.health import NodeChecks
from registry.state.machine import encode_query
from registry.values.catalog import Check, CheckSpec
from registry.values.telemetry.recorder import NullRecorder

CHECK = Check(name="up", output="hunter2", definition=CheckSpec(header={"Key": ["hunter2"]}))


def views(*nodes: str, rows: int = 1) -> dict[bytes, Known]:
    result = ReadResult(index=7, value=[CHECK] * rows)
    at_s = time.monotonic() - 1000
    queries = [NodeChecks(node=node) for node in nodes]
    return {encode_query(it): Known(it, result, TokenTerms(), 7, at_s, 9 * rows) for it in queries}


@pytest.fixture
def file(tmp_path: Path) -> ViewFile:
    file = ViewFile(tmp_path)
    file.write("ours", StoredViews(views={b"token": views("a")}), Unthrottled())
    return file


def test_checks_are_stored_without_output_and_definition(file: ViewFile) -> None:
    (known,) = file.read("ours", Unthrottled()).views[b"token"].values()
    assert known.result.value == [Check(name="up")]


@pytest.mark.parametrize(("passed_s", "ages_ks"), [(5000, [6]), (AGE_S_MAX, []), (-5000, [])])
def test_the_age_includes_the_time_on_disk(
    file: ViewFile, monkeypatch: pytest.MonkeyPatch, passed_s: float, ages_ks: list[int]
) -> None:
    later_s = time.time() + passed_s
    monkeypatch.setattr(time, "time", lambda: later_s)
    found = file.read("ours", Unthrottled()).views.get(b"token", {}).values()
    assert [round((time.monotonic() - each.current_at_s) / 1000) for each in found] == ages_ks


def test_a_foreign_or_damaged_file_is_ignored(file: ViewFile, tmp_path: Path) -> None:
    assert file.read("theirs", Unthrottled()) == StoredViews()
    intact = (tmp_path / "views").read_bytes()
    for content in (b"", intact[:-1], intact.replace(b"up", b"uq")):
        (tmp_path / "views").write_bytes(content)
        assert file.read("ours", Unthrottled()) == StoredViews()


def test_a_failed_write_removes_the_old_views(file: ViewFile, tmp_path: Path) -> None:
    (tmp_path / "views.tmp").mkdir()
    file.write("ours", StoredViews(), Unthrottled())
    assert not (tmp_path / "views").exists()


def test_a_full_file_keeps_the_reserve_and_the_real_names_that_were_used_last(
    file: ViewFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    def used(at_s: float, *nodes: str, rows: int = 1) -> dict[bytes, Known]:
        found = views(*nodes, rows=rows)
        return {query: known._replace(used_at_s=at_s, size=200) for query, known in found.items()}

    monkeypatch.setattr(views_file, "BYTES_MAX", 2000)
    names = list(map(str, range(100)))
    given = {
        b"dns": used(0, *names),
        b"earlier": used(1, *names),
        b"later": used(2, "real"),
        b"empty": used(3, *names, rows=0),
    }
    assert file.write("ours", StoredViews(views=given, reserved=[b"dns"]), Unthrottled()) < 2200
    kept = file.read("ours", Unthrottled()).views
    assert (len(kept[b"dns"]), len(kept[b"later"])) == (5, 1)
    assert len(kept[b"earlier"]) > len(kept.get(b"empty", ()))


@pytest.mark.parametrize(
    ("expires_ms", "cluster", "is_served"),
    [(1 << 50, "ours", True), (1, "ours", False), (1 << 50, "rebuilt", False)],
)
async def test_a_stored_view_ends_with_its_token_or_cluster(
    file: ViewFile, tmp_path: Path, expires_ms: int, cluster: str, is_served: bool
) -> None:
    kept = {key: it._replace(terms=TokenTerms(expires_ms)) for key, it in views("a").items()}
    file.write(
        "ours dc1 off", StoredViews(views={views_file.token_digest(""): kept}), Unthrottled()
    )
    config = AgentConfig()
    clusters = ["ours"]
    pool = Pool(Hello("dc1", "client"), RpcPoolSettings())
    backend = ClientBackend(pool, hold_timeout_s=0.001, count=lambda name: None)
    restarted = OutageViews(backend, config, NullRecorder(), tmp_path, lambda: clusters[-1])
    await restarted.start(LocalState(config, lambda kind: pytest.fail(kind)), None)
    clusters.append(cluster)
    with nullcontext() if is_served else pytest.raises(NoLeader):
        assert (await restarted.open(NodeChecks(node="a"), "")).age_s >= 1000


async def test_a_stored_view_answers_if_an_overloaded_server_refuses(
    file: ViewFile, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept = StoredViews(views={views_file.token_digest(""): views("a")})
    config = AgentConfig()
    file.write("ours dc1 off", kept, Unthrottled())
    monkeypatch.setattr(ClientBackend, "ask", AsyncMock(side_effect=WaitedTooLong))
    pool = Pool(Hello("dc1", "client"), RpcPoolSettings())
    backend = ClientBackend(pool, hold_timeout_s=30, count=lambda name: None)
    restarted = OutageViews(backend, config, NullRecorder(), tmp_path, lambda: "ours")
    await restarted.start(LocalState(config, lambda kind: pytest.fail(kind)), None)
    assert (await restarted.open(NodeChecks(node="a"), "")).age_s >= 1000
    with pytest.raises(WaitedTooLong):
        await restarted.open(NodeChecks(node="unknown"), "")
