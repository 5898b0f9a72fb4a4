"""Watching the configuration files."""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
import watchfiles

from registry.config.edits import edits
from registry.config.watched_paths import file_versions, watched_paths
from support.timing.waiting import until


async def test_an_edit_before_the_thread_watches_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    watch = watchfiles.watch

    def late_watch(*paths: Path, **options: Any) -> Iterator[object]:
        (tmp_path / "early.json").touch()
        (tmp_path / "notes.txt").touch()
        return watch(*paths, **options)

    monkeypatch.setattr(watchfiles, "watch", late_watch)
    (tmp_path / "old.json").touch()
    found = edits([str(tmp_path)], lambda: {".json"})
    async with asyncio.timeout(30):
        assert await anext(found) == {"early.json"}
        (tmp_path / "old.json").unlink()
        assert await anext(found) == {"old.json"}


def point(link: Path, target: str) -> None:
    """Replace a link in one step."""
    link.with_name("new-link").symlink_to(target)
    link.with_name("new-link").replace(link)


def write_version(directory: Path) -> None:
    directory.mkdir()
    (directory / "file").write_text(directory.name)


async def test_a_file_is_followed_through_its_links(tmp_path: Path) -> None:
    """Kubernetes replaces the files of a volume like this."""
    write_version(tmp_path / "..1")
    point(tmp_path / "..data", "..1")
    point(tmp_path / "file", "..data/file")
    found = edits([str(tmp_path / "file")], set)
    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        first = group.create_task(next_edit(found))
        await asyncio.sleep(0)
        (tmp_path / "..1" / "file").write_text("edited")
        assert await first == {"file"}
        write_version(tmp_path / "..2")
        point(tmp_path / "..data", "..2")
        await wait_for(found, "..data", "file")  # by a notification or by a comparison
        (tmp_path / "..2" / "file").write_text("edited")
        await wait_for(found, "file")


async def test_a_directory_of_certificates_is_followed_when_it_is_replaced(tmp_path: Path) -> None:
    directory = tmp_path / "authorities"
    write_version(directory)
    found = edits([], set, [str(directory)])
    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        first = group.create_task(next_edit(found))
        await asyncio.sleep(0)
        (directory / "first.crt").touch()
        assert await first == {"first.crt"}
        shutil.rmtree(directory)
        await wait_for(found, "authorities")
        write_version(directory)
        await wait_for(found, "authorities", "file")
        (directory / "second.crt").touch()
        await wait_for(found, "second.crt")


@pytest.mark.parametrize("error", [OSError, FileNotFoundError, RuntimeError])
async def test_edits_are_found_without_notifications(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    error: type[Exception],
) -> None:
    def refuse(*paths: Path, **options: Any) -> None:
        raise error("limit reached")

    monkeypatch.setattr(watchfiles, "watch", refuse)
    monkeypatch.setattr("registry.config.edits.COMPARE_S", 0.01)
    monkeypatch.setattr("registry.config.edits.STEP_MS", 1)
    directory = tmp_path / "config.d"
    directory.mkdir()
    write_version(directory / "..1")
    write_version(directory / "..2")
    async with (
        asyncio.timeout(30),
        aclosing(edits([str(directory)], lambda: {".json"})) as found,
        asyncio.TaskGroup() as group,
    ):
        first = group.create_task(next_edit(found))
        await until(lambda: "limit reached" in caplog.text)
        (directory / "notes.txt").touch()
        point(directory / "web.json", "..data/file")
        assert await first == {"web.json"}
        for version in ("..1", "..2"):
            point(directory / "..data", version)
            assert await anext(found) == {"web.json"}
        shutil.rmtree(directory)
        assert await anext(found) == {"config.d", "web.json"}
        directory.mkdir()
        assert await anext(found) == {"config.d"}
    assert caplog.text.count("file notifications are unavailable") == 1


async def test_a_file_is_reported_only_when_it_has_stopped_changing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "web.json"
    contents = ["{", '{"service":', '{"service": {}}']

    def refuse(*paths: Path, **options: Any) -> None:
        raise OSError("limit reached")

    def look_then_write(*arguments: Any) -> object:
        versions = file_versions(*arguments)
        if contents:
            path.write_text(contents.pop(0))
        return versions

    monkeypatch.setattr(watchfiles, "watch", refuse)
    monkeypatch.setattr("registry.config.edits.file_versions", look_then_write)
    monkeypatch.setattr("registry.config.edits.COMPARE_S", 0.01)
    monkeypatch.setattr("registry.config.edits.STEP_MS", 1)
    async with asyncio.timeout(30), aclosing(edits([str(tmp_path)], lambda: {".json"})) as found:
        assert await anext(found) == {"web.json"}
        assert path.read_text() == '{"service": {}}'


async def test_notifications_go_on_after_a_name_that_is_not_utf_8(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("registry.config.edits.COMPARE_S", 3600)
    async with asyncio.timeout(30), aclosing(edits([str(tmp_path)], lambda: {".json"})) as found:
        for name in ("before.json", "caf\udce9.json", "after.json"):
            asyncio.get_running_loop().call_soon((tmp_path / name).touch)
            await wait_for(found, name)
    assert "unavailable" not in caplog.text


async def next_edit(found: AsyncIterator[set[str]]) -> set[str]:
    return await anext(found)


async def wait_for(found: AsyncIterator[set[str]], *names: str) -> None:
    while (await anext(found)).isdisjoint(names):
        pass


def test_each_link_is_read_once_for_all_files_that_share_it(tmp_path, monkeypatch):
    (tmp_path / "..v1").mkdir()
    (tmp_path / "..data").symlink_to("..v1")
    for name in "a.json", "b.json", "c.json":
        (tmp_path / "..v1" / name).touch()
        (tmp_path / name).symlink_to(f"..data/{name}")
    read = []
    readlink = os.readlink
    monkeypatch.setattr(os, "readlink", lambda path: read.append(str(path)) or readlink(path))
    watched = watched_paths([str(tmp_path)], [".json"], [])
    assert read.count(str(tmp_path / "..data")) == 1
    for name in "..data", "..v1/b.json", "c.json":
        assert watched.includes(tmp_path / name, [])
    assert not watched.includes(tmp_path / "..v1/other.json", [".json"])
