"""The kinds of files in a data directory, and the ways to damage them."""

import random
from fnmatch import fnmatch
from pathlib import Path

from registry.config.data_dir import LAYOUT_FILE
from support.agents.data_files import files_in
from support.runs.campaign import size

#: Positions for each file in `make campaign NAME=damage`; 0 selects the short form.
ROUNDS = size(0, 10)

DAMAGES = ("flip", "cut", "empty", "delete")

#: An operator deletes these on purpose, as in Consul. The agent warns, and uses its configuration.
RESET_BY_DELETING = ("node-id", "cluster-id", "serf/*.keyring")

#: Damage to these may stop the start.
NEEDED = (
    "store/*.log",
    "store/*.sst",
    "store/MANIFEST-*",
    "store/CURRENT",
    "raft/snapshots/*/state.bin",
    "node-id",
    "cluster-id",
    "registrations",
    "acl-tokens.json",
    "serf/*.keyring",
)
CHECK_STATE = "check-states"
#: The agent must start whatever happens to these.
DISPENSABLE = (
    "store/OPTIONS-*",
    "store/IDENTITY",
    "store/rocksdict-config.json",
    "store/SYNCED",
    "store/LOCK",
    "store/storage-engine-*",
    "store/LOG*",
    "raft/snapshots/*/meta.json",
    "raft/peers.info",
    "raft/skip.info",
    "serf/*.snapshot",
    "serf/*.untried",
    "auto_encrypt/agent.pem",
    "auto_encrypt/ca.pem",
    "views",
    "last-good-files",
    "protections",
    "*.crc",
    LAYOUT_FILE,  # unless it is deleted: see `tests/upgrades`
    CHECK_STATE,
)

#: The content of a directory, by relative path.
Image = dict[str, bytes]


def kind_of(name: str) -> str:
    kinds = [kind for kind in (*NEEDED, *DISPENSABLE) if fnmatch(name, kind)]
    assert kinds, f"{name} is of an unknown kind: add it here and to operations.md"
    return kinds[0]


def image_of(directory: Path) -> Image:
    return {str(path.relative_to(directory)): path.read_bytes() for path in files_in(directory)}


def damage(path: Path, how: str, rng: random.Random) -> int:
    """Damage the file in place, and return the position."""
    raw = bytearray(path.read_bytes() or b"\0")
    used = len(raw.rstrip(b"\0")) or 1  # registrations end with reserved zeros
    # Headers and footers are small, and their checksums are the weakest.
    at = rng.choice(rng.choice([range(used)] * 3 + [range(used)[:20], range(used)[-60:]]))
    if how == "flip":
        raw[at] ^= rng.choice([1 << bit for bit in range(8)] + [0xFF])
    if how == "delete":
        path.unlink()
    else:
        path.write_bytes({"flip": raw, "cut": raw[:at], "empty": b""}[how])
    return at


def validate_message(message: str, path: Path) -> None:
    assert "\n" not in message, message
    # No file lists the logs, so the number of a missing one is unknown.
    name = path.with_name("*.log") if path.suffix == ".log" and not path.exists() else path
    # RocksDB does not always say which table it was reading.
    is_some_table = path.suffix == ".sst" and str(path.with_name("*.sst")) in message
    assert str(name) in message or is_some_table, message
    assert "Move the directory" in message or f"{path}.crc, " in message, message
