"""Builds and installs the wheel of an earlier version from the git history."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from support.packages import REPOSITORY, install_from

#: The commit or tag of the last release. Change it after each release.
LAST_RELEASE = "5ffb8443"


def history_error(commit: str) -> str | None:
    """Return why this commit cannot be built here, or None."""
    if shutil.which("git") is None:
        return "git is not installed"
    command = ["git", "cat-file", "-e", f"{commit}^{{tree}}"]
    if subprocess.run(command, cwd=REPOSITORY, capture_output=True).returncode:
        return f"the git history of this checkout does not have {commit}"
    return None


def install_commit(commit: str, target: Path) -> Path:
    """Install that version and return `target`. It uses the dependencies of this environment."""
    command = ["git", "archive", commit, "pyproject.toml", "README.md", "registry"]
    archive = subprocess.check_output(command, cwd=REPOSITORY)
    with TemporaryDirectory() as source:
        subprocess.run(["tar", "-xf", "-", "-C", source], input=archive, check=True)
        return install_from(Path(source), target)


def level_of(site: Path) -> int:
    """Return the feature level of an installed version."""
    source = (site / "registry/state/base.py").read_text()
    found = re.search(r"^FEATURE_LEVEL\b.* = (\d+)", source, re.MULTILINE)
    return int(found[1]) if found else 1
