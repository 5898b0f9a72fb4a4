"""Committed entries that have no effect: an operator skips them, or their command failed.

An entry can stop every server that applies it, for example if a newer version wrote it and the
cluster was downgraded. Then the operator stops all servers and puts the same file `raft/skip.json`
into the data directory of each:

    [{"index": 4711, "term": 12}]

The last log line of a stopped server contains both numbers. With the file, all servers refuse the
entry as if its command had failed. The file is read at each start. It may stay, because index and
term never identify another entry.
"""

import logging
from pathlib import Path

import msgspec

from registry.errors import ConfigError, StorageError
from registry.runtime.private_files import make_private_directory
from registry.state.machine import ApplyFailure

logger = logging.getLogger("registry.server.skipped_entries")

SKIP_FILE = "skip.json"
INFO_FILE = "skip.info"

_INFO = """\
A committed change may stop every server that applies it. The last line of a server's log then says
"cannot apply entry ... of term ...". To skip that change:

1. Stop all servers.
2. Write a file skip.json with the index and the term from that log line:

   [{"index": 4711, "term": 12}]

3. Put it beside this file on each server, the same on all. A server without it would come to
   another state than the others.
4. Start the servers. The file may stay.

If only some servers stop, and others run a newer version, upgrade those that stop instead.
"""


class _Entry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    index: int
    term: int


def read_skipped(directory: Path) -> frozenset[tuple[int, int]]:
    """The index and term of each entry in `directory`/skip.json; empty if there is no such file.

    `directory` is the server's Raft directory, created if necessary. Raises `ConfigError` if the
    file is malformed.
    """
    path = directory / SKIP_FILE
    info = directory / INFO_FILE
    try:
        make_private_directory(directory)
        if not info.exists():
            info.write_text(_INFO, encoding="utf-8")
        raw = path.read_bytes() if path.exists() else b"[]"
    except OSError as error:
        raise StorageError(f"cannot use the directory {directory}: {error}") from error
    try:
        entries = msgspec.json.decode(raw, type=list[_Entry])
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ConfigError(
            f"not a list of entries with index and term: {error}", file=str(path)
        ) from error
    return frozenset((entry.index, entry.term) for entry in entries)


def log_failure(failure: ApplyFailure) -> None:
    """Log a committed command that had no effect."""
    if failure.error is None:
        text = "skipped an entry as skip.json says: index=%d term=%d command=%s"
        logger.warning(text, failure.index, failure.term, failure.command)
        return
    logger.error(
        "a command failed and changed nothing on this server; if it succeeded on another, their "
        "states differ: check with `registry operator compare`: index=%d term=%d command=%s",
        failure.index,
        failure.term,
        failure.command,
        exc_info=failure.error,
    )
