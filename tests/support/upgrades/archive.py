"""The archive for hosts, for the campaigns that run it."""

import os
from pathlib import Path

from tools.releases.archive import build_archive


def built_archive(directory: Path) -> Path:
    """Return the .tar.gz that `REGISTRY_TEST_ARCHIVE` names, or else build one in `directory`.

    A build takes minutes, and needs whatever `make archive` needs.
    """
    if given := os.environ.get("REGISTRY_TEST_ARCHIVE"):
        return Path(given).resolve(strict=True)
    return build_archive(directory)
