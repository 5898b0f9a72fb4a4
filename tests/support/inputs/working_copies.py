"""Directories of configuration on a disk, as a developer has them."""

import subprocess
from collections.abc import Mapping
from pathlib import Path


def write_files(root: Path, files: Mapping[str, str]) -> Path:
    for path, text in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)
    return root


def git(root: Path, words: str) -> None:
    person = "-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgSign=false"
    subprocess.run(["git", "-C", root, *person, *words.split()], check=True, capture_output=True)


def commit(root: Path, files: Mapping[str, str]) -> None:
    """Write and commit the files, in a new repository if `root` has none."""
    if not (write_files(root, files) / ".git").exists():
        git(root, "init")
    git(root, "add --all")
    git(root, "commit -m change")
