"""Keeps the end of an output in bounded memory."""

from typing import override


class OutputTail:
    """Keeps the last `limit` bytes of an output, and counts all bytes."""

    __slots__ = ("_kept", "limit", "total")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.total = 0
        self._kept = bytearray()

    def write(self, data: bytes) -> None:
        self.total += len(data)
        self._kept += data[-self.limit :]
        if len(self._kept) > self.limit:
            del self._kept[: -self.limit]

    def text(self) -> str:
        """Return the kept bytes as text. A character that was cut in two is replaced by U+FFFD."""
        return self._kept.decode("utf-8", "replace")

    def marked_text(self) -> str:
        """Like `text`, but a truncated output starts with a line that says so."""
        if self.total <= self.limit:
            return self.text()
        return f"Captured {len(self._kept)} of {self.total} bytes\n...\n{self.text()}"


class SearchedTail(OutputTail):
    """An `OutputTail` that also searches the whole output for `wanted`."""

    __slots__ = ("_overlap", "_wanted", "is_found")

    def __init__(self, limit: int, wanted: bytes) -> None:
        super().__init__(limit)
        self._wanted = wanted
        self._overlap = b""
        self.is_found = not wanted

    @override
    def write(self, data: bytes) -> None:
        super().write(data)
        if not self.is_found:
            searched = self._overlap + data
            self.is_found = self._wanted in searched
            self._overlap = searched[-len(self._wanted) :]
