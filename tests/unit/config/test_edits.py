"""Watching the configuration files."""

import asyncio
from collections.abc import Iterator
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
