"""The latest result of a query, and the recent diffs (*steps*) that led to it. Does no I/O.

The server remembers only the digest of each subscriber's result. So a slow subscriber costs no
memory: it gets the steps that it has missed, or the whole result if they are forgotten.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from registry.server.views.messages import Piece
from registry.server.views.rows import Content, Edit

#: The most diffs kept for one result. Their total size is also limited to the size of the result.
STEPS_MAX: Final = 16

#: Updates are sent in pieces of about this size, which an agent decodes in a millisecond. A single
#: row may be larger.
PIECE_BYTES: Final = 64 << 10

#: Estimated overhead of an edit, in addition to the bytes of its row.
_EDIT_BYTES: Final = 16

#: A run costs an agent as much as a row of this size, because the agent must encode a page again.
_RUN_BYTES: Final = 512


class _Step(NamedTuple):
    base: bytes  # the digest of the result to which the edits apply
    edits: Sequence[Edit]
    size: int


def size_of(edits: Iterable[Edit]) -> int:
    return sum([_EDIT_BYTES + (len(edit) if type(edit) is bytes else 0) for edit in edits])


def work_of(edit: Edit) -> int:
    """An agent's work for an edit, as the bytes of rows that it decodes in the same time."""
    return _EDIT_BYTES + len(edit) if type(edit) is bytes else _RUN_BYTES


class History:
    """The latest result of a query (`content`), and the most recent diffs that led to it."""

    def __init__(self, content: Content) -> None:
        self.content = content
        self._steps: deque[_Step] = deque(maxlen=STEPS_MAX)

    @property
    def size(self) -> int:
        """The size of the result and its diffs, in bytes."""
        return self.content.version.size + sum(step.size for step in self._steps)

    def advance(self, content: Content, edits: Sequence[Edit]) -> None:
        """Add a new result. `edits` turn the current result into the new result."""
        self._steps.append(_Step(self.content.version.digest, edits, size_of(edits)))
        self.content = content
        while self._steps and self.size > 2 * content.version.size:
            self._steps.popleft()

    def steps_from(self, digest: bytes) -> list[Sequence[Edit]]:
        """Return the diffs that turn the result with this digest into the latest result.

        For an unknown digest, returns one diff that contains all rows.
        """
        if digest == self.content.version.digest:
            return []
        steps: list[Sequence[Edit]] = []
        for step in reversed(self._steps):
            steps.insert(0, step.edits)
            if step.base == digest:
                return steps
        return [self.content.rows]


def pieces(view: int, steps: Iterable[Sequence[Edit]]) -> Iterator[Piece]:
    for step in steps:
        edits: list[Edit] = []
        size = 0
        for edit in step:
            if size >= PIECE_BYTES:
                yield Piece(view, edits, is_last=False)
                edits = []
                size = 0
            edits.append(edit)
            size += work_of(edit)
        yield Piece(view, edits, is_last=True)
