"""Only their owner can read files that contain secrets."""

import os
import stat
from pathlib import Path

import pytest

from registry.runtime.private_files import open_private


@pytest.mark.parametrize("is_there", [False, True])
def test_only_the_owner_can_read_a_private_file(tmp_path: Path, is_there: bool) -> None:
    path = tmp_path / "secret"
    if is_there:
        path.write_text("old")
        path.chmod(0o644)
    with open(path, "w", opener=open_private) as file:
        file.write("new")
    assert (path.read_text(), stat.S_IMODE(path.stat().st_mode)) == ("new", 0o600)


def test_a_device_keeps_its_permissions() -> None:
    """A user, even root, may write a secret to /dev/null."""
    before = os.stat(os.devnull).st_mode
    with open(os.devnull, "w", opener=open_private):
        assert os.stat(os.devnull).st_mode == before
