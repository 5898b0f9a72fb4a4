"""Where an agent keeps its files: in `data_dir`, or below it if a Consul client has used that."""

from __future__ import annotations

import os
from pathlib import Path

#: An empty file that says that a directory is ours, and has the present layout.
LAYOUT_FILE = "layout-1"
#: Our directory inside that of a Consul client.
SUBDIRECTORY = "registry"
#: In that directory: what was imported from Consul. An import writes it last.
IMPORTED_FILE = "taken-over"
#: The members that gossip knew. Consul appends to it in every run, and keeps it open.
MEMBERS_FILE = "serf/local.snapshot"


def own_directory(data_dir: str | Path) -> Path:
    """Return the directory for the agent's files. It may not exist yet.

    Both programs have files with the same names, and Consul's must stay as they are. The answer
    does not change when the agent has started, or when Consul's files are deleted afterwards.
    """

    def has(name: str) -> bool:
        return os.path.exists(Path(data_dir, name))

    of_a_client = has("services") or has("checks") or (has(MEMBERS_FILE) and not has("raft"))
    is_below = not has(LAYOUT_FILE) and (of_a_client or has(f"{SUBDIRECTORY}/{LAYOUT_FILE}"))
    return Path(data_dir, SUBDIRECTORY) if is_below else Path(data_dir)
