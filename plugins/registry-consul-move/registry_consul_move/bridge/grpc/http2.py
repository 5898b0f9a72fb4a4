"""The server's side of HTTP/2, with bounds on what a client can make the library h2 keep.

Any caller gets this far without a token, and no budget of the server port counts h2's memory.
"""

from typing import Final, override

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes, Settings

from registry.errors import RemoteProtocolError

#: The size limit for a request's headers, and for its message, which has a token and some names.
REQUEST_BYTES_MAX: Final = 16 << 10

#: The limit for a frame together with its CONTINUATION frames. HPACK can make headers longer.
_BUFFERED_BYTES_MAX: Final = 2 * REQUEST_BYTES_MAX

_HEAD_BYTES: Final = 9
_CONTINUATION: Final = 9

_USED_SETTINGS: Final = frozenset(SettingCodes) - {SettingCodes.HEADER_TABLE_SIZE}


class _ClientSettings(Settings):
    """Ignores unused settings. h2 would keep all 65,536 codes, in 50 MiB for each connection."""

    @override
    def __setitem__(self, key: SettingCodes | int, value: int) -> None:
        if key in _USED_SETTINGS:
            super().__setitem__(key, value)


class Http2(H2Connection):
    MAX_CLOSED_STREAMS = 256
    DEFAULT_MAX_HEADER_LIST_SIZE = REQUEST_BYTES_MAX

    def __init__(self, streams_max: int) -> None:
        super().__init__(H2Configuration(client_side=False))
        limit = {SettingCodes.MAX_CONCURRENT_STREAMS: streams_max}
        self.local_settings = Settings(client=False, initial_values=limit)
        self.remote_settings = _ClientSettings(client=True)
        # Keep no table of sent headers. The client would choose its size, up to 4 GiB.
        self.encoder.header_table_size = 0
        self.initiate_connection()


class FrameSizes:
    """Checks the length of each frame when its header arrives.

    h2 checks only after it has buffered the frame, of up to 16 MiB, and all its continuations.
    """

    def __init__(self) -> None:
        self._skipped_bytes = 24  # up to the next frame header; at first, the client's preface
        self._head = b""  # the start of a frame header that is still incomplete
        self._buffered_bytes = 0

    def validate(self, data: bytes) -> None:
        """Take the next bytes of the connection. Raises `RemoteProtocolError`."""
        data = self._head + data
        at = self._skipped_bytes
        while at + _HEAD_BYTES <= len(data):
            length = int.from_bytes(data[at : at + 3])
            if data[at + 3] != _CONTINUATION:
                self._buffered_bytes = 0
            self._buffered_bytes += length
            if self._buffered_bytes > _BUFFERED_BYTES_MAX:
                raise RemoteProtocolError(
                    f"it sent an HTTP/2 frame or headers of more than {_BUFFERED_BYTES_MAX} bytes"
                )
            at += _HEAD_BYTES + length
        self._head = data[at:]
        self._skipped_bytes = max(0, at - len(data))
