"""Which releases the servers keep when the space runs out."""

import hashlib

import pytest

from registry.features.appconfig.store import retention
from support.access.guarded import guarded_agent
from support.inputs.release_api import APPLY, PLAN, apply, read, report, rollback, setting
from support.upgrades.open_upgrade import founded_at

#: The room that a small release takes.
RELEASE_BYTES = 66 << 10


def noise(seed, size_bytes):
    return hashlib.shake_128(str(seed).encode()).hexdigest(size_bytes)


def directory(apps, size_bytes):
    files = {f"app{n}/default.yaml": "a: 0" for n in range(apps)}
    return files | {f"app{n}/data.txt": noise(n, size_bytes) for n in range(apps)}


async def stored(agent):
    return sorted(each["Number"] for each in await agent.ok("GET release/list"))


@pytest.mark.parametrize(("level", "count"), [(7, 3), (8, 9)])
async def test_a_file_counts_once_from_the_finish_of_the_upgrade(monkeypatch, level, count):
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 16 * RELEASE_BYTES)
    files = directory(4, 60_000)
    with founded_at(level):
        async with guarded_agent() as agent:
            for value in range(9):
                await apply(agent, files | {"app0/default.yaml": f"a: {value}"})
            assert len(await stored(agent)) == count


async def test_files_that_differ_count_each(agent, monkeypatch):
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 16 * RELEASE_BYTES)
    for value in range(6):
        await apply(agent, {"web/default.yaml": "a: 1", "web/data.txt": noise(value, 240_000)})
    assert await stored(agent) == [4, 5, 6]


async def test_each_commit_of_a_large_directory_can_be_rolled_back(agent, monkeypatch):
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 5 * RELEASE_BYTES)
    await apply(agent, files := directory(10, 100))
    for n in range(10):
        files[f"app{n}/default.yaml"] = "a: 1"
        await apply(agent, files)
        assert await agent.status(PLAN, body=rollback(f"app{n}")) == 200
    assert len(await stored(agent)) <= 5


async def test_another_teams_spare_releases_go_before_a_needed_release(agent, monkeypatch):
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 10 * RELEASE_BYTES)
    for value in range(5):
        await apply(agent, {"other/default.yaml": f"a: {value}"}, Repository="other")
    await apply(agent, files := directory(7, 100))
    for n in range(7):
        files[f"app{n}/default.yaml"] = "a: 1"
        await apply(agent, files)
    assert await stored(agent) == list(range(4, 14))


async def test_a_needed_release_loses_the_rest_of_its_directory_first(agent, monkeypatch):
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 10 * RELEASE_BYTES)
    files = directory(6, 10)
    for n in range(6):
        files[f"app{n}/default.yaml"] = "a: 1"
        await apply(agent, files | {"registry.yaml": f"# {noise(n, 70_000)}"})
    assert await stored(agent) == list(range(1, 7))
    assert (await agent.ok("GET release/info/2"))["More"]
    await agent.ok(APPLY, body=rollback("app1"))
    assert await read(agent, "app1") == {"a": 0}


@pytest.mark.parametrize("kind", ["secrets", "another profile"])
async def test_releases_that_a_rollback_skips_do_not_push_out_its_target(vault, monkeypatch, kind):
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 6 * RELEASE_BYTES)
    for value in 1, 2:
        await apply(vault, files := {"web/default.yaml": f"a: {value}", "web/dev.yaml": "a: 0"})
    await report(vault, "prod")
    for value in range(1, 9):
        secret = setting("key", str(value), Secret=True)
        body = secret if kind == "secrets" else {"Files": files | {"web/dev.yaml": f"a: {value}"}}
        await vault.ok(APPLY, body=body | {"Now": True})
    await vault.ok(APPLY, body=rollback(to=int(kind == "secrets")) | {"Now": True})
    assert (await read(vault, "web", "prod"))["a"] == 1
