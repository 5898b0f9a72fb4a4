"""Builds the next result of a view from the pieces that a server sends. It has no network."""

from typing import Any

import msgspec

from registry.errors import RemoteProtocolError
from registry.server.views.messages import Piece
from registry.server.views.rows import Run, row_decoder, rows_of, value_of
from registry.state.base import Query


class Draft:
    """The next result of a view while it is being received. Unchanged rows are reused."""

    def __init__(self, kind: type[Query], value: Any) -> None:
        """`value` is the view's current value, which the draft never modifies."""
        self._kind = kind
        self._rows: list[Any] = list(rows_of(value))
        self._next_rows: list[Any] = []

    def add(self, piece: Piece) -> None:
        """Apply a piece of an update. Raises `RemoteProtocolError` if a row cannot be decoded."""
        decode = row_decoder(self._kind)
        try:
            for edit in piece.edits:
                if isinstance(edit, Run):
                    self._next_rows += self._rows[edit.start : edit.start + edit.count]
                else:
                    self._next_rows.append(decode(edit))
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise RemoteProtocolError(f"not a row of {self._kind.__name__}: {error}") from error
        if piece.is_last:
            self._rows, self._next_rows = self._next_rows, []

    @property
    def value(self) -> Any:
        """The view's value after the last update that has arrived in full."""
        return value_of(self._kind, self._rows)
