"""The index of a read's subject: the last command that touched one of its topics.

The index of a table rises with every write to it. A client that blocks on one node, session or
absent service would then return for changes of all others. So each command stores its index for
the topics that it touches, and queries with `uses_subject_index` answer with that of theirs.

Topics are hashed to a fixed number of rows, so rows of deleted things need no removal, and no index
ever falls. If two topics share a row, a read may return early, but it never misses a change. These
rows are replicated: a command must go on touching the same topics, or depend on a new level.

Keys need no rows, because entries and tombstones have indexes (`kv`).
"""

from __future__ import annotations

import zlib
from typing import Final

from registry.state.base import Query, Transaction, max_index
from registry.state.topics import ALL, Topic
from registry.storage.store import Reader

#: All of them together take about 7 MB.
ROWS_MAX: Final = 1 << 18

_WITHOUT_ROWS: Final = (
    "kv",
    "kv-tree",
    "authority",
    "feed",
    "names",
    "defined-check",
    "removed-node",
    "removed-service",
    ALL[0],
)


def _row(topic: Topic) -> str:
    text = "\0".join(map(str, topic)).encode("utf-8", "surrogatepass")
    return f"#{zlib.crc32(text) % ROWS_MAX:x}"


def note_subjects(tx: Transaction) -> None:
    """Store the index of the command that `tx` has just run for its topics."""
    for topic in dict.fromkeys(tx.command_topics()):
        if topic[0] not in _WITHOUT_ROWS:
            tx.mark_changed(_row(topic))


def topic_index(reader: Reader, topic: Topic) -> int:
    """Return an index that no command which touched the topic exceeds."""
    return max_index(reader, _row(topic))


def subject_index(reader: Reader, query: Query) -> int | None:
    """Return the index for the answer of `query`, or None if the one from its `run` applies."""
    if not query.uses_subject_index:
        return None
    return max_index(reader, *map(_row, query.topics(reader)))
