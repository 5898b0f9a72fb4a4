"""Gives each read a narrow index: that of the last command that touched the read's topics.

A table's index rises with every write to it, so a client that blocks on one node would return
whenever any node changes. To avoid that, each command stores its index under the topics that it
touches. A query with `uses_subject_index` answers with the highest index of its topics.

Topics are hashed to a fixed number of rows, so nothing needs cleaning up and no index falls. If two
topics share a row, a read may return early, but it never misses a change. The rows are replicated,
so changing the topics that a command touches needs a new feature level.

KV keys need no rows, because entries and tombstones have their own indexes.
"""

import zlib
from typing import Final

from registry.state.base import Query, Transaction, max_index
from registry.state.topics import ALL, Topic
from registry.storage.store import Reader

#: The number of rows that topics are hashed to. Together they take about 7 MB.
ROWS_MAX: Final = 1 << 18

_WITHOUT_ROWS: Final = (
    "kv",
    "kv-tree",
    "authority",
    "feed",
    "level",
    "lock-delay",
    "names",
    "defined-check",
    "removed-node",
    "removed-service",
    "wake",
    ALL[0],
)


def _row(topic: Topic) -> str:
    text = "\0".join(map(str, topic)).encode("utf-8", "surrogatepass")
    return f"#{zlib.crc32(text) % ROWS_MAX:x}"


def note_subjects(tx: Transaction) -> None:
    """Store the current command's index under each topic that it touched."""
    for topic in dict.fromkeys(tx.command_topics()):
        if topic[0] not in _WITHOUT_ROWS:
            tx.mark_changed(_row(topic))


def topic_index(reader: Reader, topic: Topic) -> int:
    """The index of the last command that touched the topic, or higher after a hash collision."""
    return max_index(reader, _row(topic))


def subject_index(reader: Reader, query: Query) -> int | None:
    """Return the highest `topic_index` of the query's topics; None without `uses_subject_index`."""
    if not query.uses_subject_index:
        return None
    return max_index(reader, *map(_row, query.topics(reader)))
