"""The file with the services of the last run."""

from __future__ import annotations

from pathlib import Path

import pytest

from registry.agent.local.former_services import FILE_NAME, FormerServices


async def test_the_next_run_knows_removed_and_present_services(tmp_path: Path) -> None:
    first = FormerServices(tmp_path)
    first.add("db-1", "db")
    first.add("web-1", "www")
    await first.store({"web-1": "web"})
    second = FormerServices(tmp_path)
    assert (second.names("db-1"), second.names("web-1")) == (("db",), ("web", "www"))


@pytest.mark.parametrize(
    "content", [b"", bytes(16), b'{"web-1": ["w', b'{"web-1": ["\xff"]}', b"[1]"]
)
def test_a_damaged_file_counts_as_empty(tmp_path: Path, content: bytes) -> None:
    (tmp_path / FILE_NAME).write_bytes(content)
    assert not FormerServices(tmp_path).names("web-1")
