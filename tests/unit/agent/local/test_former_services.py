"""The file with the services of the last run."""

from __future__ import annotations

from pathlib import Path

import pytest

from registry.agent.local.former_services import FILE_NAME, FormerServices


async def test_the_next_run_knows_removed_and_present_services(tmp_path: Path) -> None:
    first, second = FormerServices(tmp_path), FormerServices(tmp_path)
    first.names["db-1"] = "db"
    await first.store({"web-1": "web"})
    await second.load()
    assert dict(second.names.items()) == {"db-1": "db", "web-1": "web"}


@pytest.mark.parametrize("content", [b"", bytes(16), b'{"web-1": "w', b'{"a": "\xff"}', b"[1]"])
async def test_a_damaged_file_counts_as_empty(tmp_path: Path, content: bytes) -> None:
    (tmp_path / FILE_NAME).write_bytes(content)
    await (former := FormerServices(tmp_path)).load()
    assert not former.names
