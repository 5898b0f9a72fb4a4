"""Where an agent keeps its files: in `data_dir`, or in a subdirectory if Consul has used it."""

import os
from pathlib import Path

from registry.values.wire.format import FORMAT

#: An empty marker file, such as `layout-5`, shows that a directory is ours and names its format.
LAYOUT_PREFIX = "layout-"
LAYOUT_FILE = f"{LAYOUT_PREFIX}{FORMAT}"
#: The subdirectory for our files, if Consul has used the data directory.
SUBDIRECTORY = "registry"
#: A file in `SUBDIRECTORY` that lists what was imported from Consul. An import writes it last.
IMPORTED_FILE = "taken-over"
#: Marks that the agent has written its data in Consul's format, for a return to Consul.
HANDED_BACK_FILE = "handed-back"
#: The id and file of a dummy check that we write when handing the directory back to Consul. Its
#: service does not exist, so Consul deletes it at startup. If it is gone, Consul has run.
CANARY_ID, CANARY_FILE = "handed-back", "checks/8ac50926e699c7cbf9d3d327deddc4c9"
#: Consul's file of gossip members. Consul appends to it in every run, and keeps it open.
MEMBERS_FILE = "serf/local.snapshot"
#: We write `FENCE_FILE` to keep Consul from starting in a server directory that we have taken over.
#: Its content begins with `MOVED` once our store has replaced Consul's log.
FENCE_FILE, MOVED = "raft/peers.json", b"Moved to the registry."
#: The path of Consul's Raft log. Where Consul has never run, we create a directory at this path, so
#: that Consul fails instead of starting with an empty state. (`FENCE_FILE` is no option there,
#: because our own recovery reads `peers.json` too.)
BARRIER = "raft/raft.db"


def has_consul_log(data_dir: str | Path) -> bool:
    """Whether a Consul server has run in the directory, with either of its log stores."""
    raft = Path(data_dir, "raft")
    return os.path.isfile(raft / "raft.db") or os.path.isdir(raft / "wal")


def fence_text(data_dir: str | Path) -> bytes:
    """Return the content of `FENCE_FILE`, or nothing if it cannot be read."""
    try:
        return Path(data_dir, FENCE_FILE).read_bytes()
    except OSError:
        return b""


def awaits_move(data_dir: str) -> bool:
    """Whether the state in the directory is that of a Consul server, and not ours."""
    if not data_dir or not has_consul_log(data_dir) or own_directory(data_dir) == Path(data_dir):
        return False
    return not (fence_text(data_dir).startswith(MOVED) or awaits_consul(data_dir))


def awaits_consul(data_dir: str | Path) -> bool:
    """Whether we have handed the directory back to Consul, and Consul has not started yet.

    A Consul server that failed to read these files does not count as having run.
    """
    marks = (Path(data_dir, name) for name in (HANDED_BACK_FILE, CANARY_FILE))
    return all(map(os.path.exists, marks))


def has_consul_run(data_dir: str | Path) -> bool:
    """Whether Consul has run since the hand-back, which makes our own files outdated."""
    return os.path.exists(Path(data_dir, HANDED_BACK_FILE)) and not awaits_consul(data_dir)


def own_directory(data_dir: str | Path) -> Path:
    """Return the directory for the agent's files, which may not exist yet.

    This is `data_dir`, or `data_dir/registry` if Consul has used `data_dir`: both programs use the
    same file names, and Consul's files must stay intact. Once the agent has started there, deleting
    Consul's files does not change the result.
    """

    def has(name: str) -> bool:
        return os.path.exists(Path(data_dir, name))

    of_a_client = has("services") or has("checks") or (has(MEMBERS_FILE) and not has("raft"))
    of_consul = of_a_client or (has_consul_log(data_dir) and not has("store"))
    is_below = not has(LAYOUT_FILE) and (of_consul or has(f"{SUBDIRECTORY}/{LAYOUT_FILE}"))
    return Path(data_dir, SUBDIRECTORY) if is_below or has_consul_run(data_dir) else Path(data_dir)
