"""A connection without yamux, which is itself the only stream."""

from .yamux import End, Event

_STREAM = 1


class SingleStream:
    """Offers the interface of `Yamux` for a plain connection, without windows and pings."""

    held_bytes = unanswered_pings = 0

    def __init__(self) -> None:
        self._unsent = bytearray()
        self.is_ending = False

    @property
    def unsent_bytes(self) -> int:
        return len(self._unsent)

    def receive(self, data: bytes) -> list[Event]:
        return [] if self.is_ending else [Event(_STREAM, data or End.CLOSED)]

    def allow_more(self, stream_id: int) -> None:
        pass

    def send(self, stream_id: int, data: bytes) -> None:
        self._unsent += data

    def close(self, stream_id: int) -> None:
        self.is_ending = True

    reset = close

    def ping(self) -> None:
        pass

    def go_away(self) -> None:
        self.is_ending = True

    def data_to_send(self) -> bytes:
        data = bytes(self._unsent[: 64 << 10])
        del self._unsent[: len(data)]
        return data
