"""Watching the configuration files."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
import watchfiles

from registry.config.files import edits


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
        await wait_for(found, "..data")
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


async def next_edit(found: AsyncIterator[set[str]]) -> set[str]:
    return await anext(found)


async def wait_for(found: AsyncIterator[set[str]], *names: str) -> None:
    while (await anext(found)).isdisjoint(names):
        pass
