"""Moves outdated files into a backup folder, during a migration from or to Consul.

Only the user deletes these folders.
"""

import os
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from registry.runtime.private_files import sync_directory


def set_aside(
    parent: Path, paths: Iterable[Path], move: Callable[[Path, Path], object] | None = None
) -> Path | None:
    """Move the existing `paths` into a new folder in `parent`, using the function `move`.

    Returns the new folder, or None if no path exists. Raises `OSError`.
    """
    if found := list(filter(Path.exists, paths)):
        folder = Path(tempfile.mkdtemp(prefix=time.strftime("replaced-%Y%m%d-%H%M%S-"), dir=parent))
        for path in found:
            (move or os.rename)(path, folder / path.name)
        for each in {folder, parent, *(path.parent for path in found)}:
            sync_directory(each)
        return folder
    return None
