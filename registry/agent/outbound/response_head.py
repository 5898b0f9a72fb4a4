"""Reads the status line and the headers of an HTTP response as leniently as Consul does."""

import re

#: Go's limit. Only the current line and the headers in `_NEEDED` stay in memory.
HEAD_BYTES_MAX = 10 << 20
#: Limits the CPU time for one response.
LINES_MAX = 20_000
#: The rest of a longer line is dropped.
LINE_BYTES_MAX = 100 * 1024

_STATUS_LINE = re.compile(rb"HTTP/\d\.\d +([1-9]\d\d)(?: (.*))?")
_FRAMING = (b"content-length", b"transfer-encoding")
_NEEDED = frozenset({*_FRAMING, b"content-encoding", b"location"})
_NOT_HTTP = "malformed HTTP response: it does not begin with a status line such as HTTP/1.1 200 OK"


class ResponseHead:
    """The head of the final response. Interim responses, such as 100 Continue, are skipped."""

    def __init__(self) -> None:
        self.code = 0
        self.phrase = b""
        self.headers: dict[bytes, bytes] = {}  # names in lower case
        self.is_complete = False
        self._line = b""
        self._lines = 0
        self._bytes = 0

    def feed(self, data: bytes) -> bytes:
        """Read more of the head, and return the bytes that follow it. Raises `ValueError`."""
        start = 0
        while not self.is_complete and (end := data.find(b"\n", start)) >= 0:
            self._read_line((self._line + data[start:end])[:LINE_BYTES_MAX].rstrip(b"\r"))
            self._line = b""
            start = end + 1
        if self.is_complete:
            return data[start:]
        self._line += data[start : start + LINE_BYTES_MAX - len(self._line)]
        self._bytes += len(data)
        if self._bytes > HEAD_BYTES_MAX:
            raise ValueError(f"server response headers exceeded {HEAD_BYTES_MAX} bytes")
        if not self.code and not b"HTTP/".startswith(self._line[:5].rstrip(b"\r")):
            raise ValueError(_NOT_HTTP)
        return b""

    def framing(self) -> bytes:
        """Return the header lines that tell where the body ends."""
        return b"".join(b"%b: %b\r\n" % x for x in self.headers.items() if x[0] in _FRAMING)

    def _read_line(self, line: bytes) -> None:
        self._lines += 1
        if self._lines > LINES_MAX:
            raise ValueError(f"server response headers exceeded {LINES_MAX} lines")
        if not line:
            self.is_complete = self.code >= 200 or self.code == 101
            if not self.is_complete:
                self.code = 0
                self.headers = {}
        elif not self.code:
            if not (status := _STATUS_LINE.fullmatch(line)):
                raise ValueError(_NOT_HTTP)
            self.code = int(status[1])
            self.phrase = status[2] or b""
        elif not line.startswith((b" ", b"\t")):  # an indented line continues the previous header
            self._read_header(line)

    def _read_header(self, line: bytes) -> None:
        name, colon, value = line.partition(b":")
        if not colon:
            raise ValueError("malformed HTTP response: a header line has no colon")
        if (name := name.rstrip().lower()) in _NEEDED and value.strip():
            first = self.headers.setdefault(name, value.strip())
            if name == b"content-length" and first != value.strip():
                raise ValueError("malformed HTTP response: two different values of Content-Length")
