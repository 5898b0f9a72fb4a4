"""The files in the data directory of an agent that may be running."""

from pathlib import Path


def files_in(directory: Path) -> list[Path]:
    """Without the next version of the file `views`, which may be renamed at any moment."""
    return sorted(it for it in directory.rglob("*") if it.is_file() and it.name != "views.tmp")
