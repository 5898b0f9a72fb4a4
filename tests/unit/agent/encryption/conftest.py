from pathlib import Path

import pytest

from support.access.authorities import FileAuthority


@pytest.fixture
def authority(tmp_path: Path) -> FileAuthority:
    return FileAuthority(tmp_path / "authority")
