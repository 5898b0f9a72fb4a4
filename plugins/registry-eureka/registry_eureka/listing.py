"""The instances that one token sees, and their recent changes. It has no clock and no network.

A Eureka client asks for a delta without saying what it already has. It applies the delta, counts
its instances by status, and fetches the whole list if the counts differ from the hash code. So it
notices a missed removal, but not a missed replacement. A delta must therefore have each instance
that is new to the client. It has:

* the changes that this agent has seen within the retention time, as in Eureka. In a new listing
  these are all instances, which covers a restart of the agent;
* all changes since the previous fetch from the client's address, or all instances if there was
  none. This covers a long pause, and a failover from an agent that was cut off.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from math import inf

from registry.plugin_api import BoundedDict, InstanceHealth

from . import formats
from .documents import Document, document

#: The most client addresses and removed instances that are remembered. Dropping the oldest only
#: makes some clients fetch the whole list.
_ADDRESSES_MAX, _REMOVED_MAX = 16_384, 512
_ROWS_PER_STEP = 64

#: An application, and the id of an instance.
Key = tuple[str, str]


@dataclass(slots=True)
class Entry:
    """One version of an instance."""

    document: Document
    action: str = "ADDED"
    changed_s: float = 0
    _encoded: dict[bool, bytes] = field(default_factory=dict)

    def encoded(self, *, is_json: bool) -> bytes:
        if is_json not in self._encoded:
            content = self.document | {"actionType": self.action}
            self._encoded[is_json] = formats.part("instance", content, is_json=is_json)
        return self._encoded[is_json]


class Listing:
    def __init__(self, covers: Callable[[str], bool], retention_s: float) -> None:
        self._covers = covers
        self._retention_s = retention_s
        self.rows: Sequence[InstanceHealth] = ()
        self._shown: dict[tuple[str, str], tuple[InstanceHealth, Document | None]] = {}
        #: The present and the removed instances are each ordered by their last change.
        self.entries: dict[Key, Entry] = {}
        self._removed = dict[Key, Entry]()
        self._fetched_s = BoundedDict[str, float](_ADDRESSES_MAX)
        self.hash_code = ""

    @property
    def size(self) -> int:
        """Estimate the listing's memory in bytes."""
        return 4096 * (1 + len(self.rows) + len(self._removed)) + 256 * len(self._fetched_s)

    def update(self, rows: Sequence[InstanceHealth], now_s: float) -> Iterator[None]:
        """Update the listing from catalog rows, yielding regularly so that other tasks can run.

        The listing changes all at once, after the last yield.
        """
        shown = {}
        for at, row in enumerate(rows, 1):
            if at % _ROWS_PER_STEP == 0:
                yield
            place = row.node.node, row.service.id
            old = self._shown.get(place)
            if old and old[0] == row:
                shown[place] = row, old[1]
            elif self._covers(row.service.name.lower()):
                shown[place] = row, document(row)
        self.rows = rows
        self._shown = shown
        self._replace({(it["app"], it["instanceId"]): it for _, it in shown.values() if it}, now_s)

    def _replace(self, present: dict[Key, Document], now_s: float) -> None:
        for key in self.entries.keys() - present.keys():
            self._removed[key] = Entry(self.entries.pop(key).document, "DELETED", now_s)
        for key, new in present.items():
            old = self.entries.get(key)
            if old is None or (old.document is not new and old.document != new):
                self._removed.pop(key, None)
                self.entries.pop(key, None)
                self.entries[key] = Entry(new, "MODIFIED" if old else "ADDED", now_s)
        for key in list(self._removed)[:-_REMOVED_MAX]:
            del self._removed[key]
        self.hash_code = hash_code(self.entries.values())

    def whole(self, address: str, now_s: float) -> list[Entry]:
        self._fetched_s[address] = now_s
        return list(self.entries.values())

    def delta(self, address: str, now_s: float) -> list[Entry]:
        since_s = min(now_s - self._retention_s, self._fetched_s.get(address, -inf))
        self._fetched_s[address] = now_s
        return [
            entry
            for entries in (self._removed, self.entries)
            for entry in takewhile(lambda it: it.changed_s > since_s, reversed(entries.values()))
        ]


def hash_code(entries: Iterable[Entry]) -> str:
    counts = Counter(each.document["status"] for each in entries)
    return "".join(f"{status}_{count}_" for status, count in sorted(counts.items()))
