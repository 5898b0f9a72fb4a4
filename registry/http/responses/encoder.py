"""Encodes a response's headers, and escapes, indents and compresses its body."""

import asyncio
import re
import struct
import zlib
from collections import deque
from collections.abc import Iterator
from functools import cached_property, lru_cache
from http import HTTPStatus
from itertools import starmap
from typing import NamedTuple

import msgspec

from registry.http.api import ApiResponse, Head, HeaderName
from registry.runtime.background import collected
from registry.runtime.compression import BYTES_PER_MS, LEVEL, fast_zlib

#: Longer bodies are compressed in a thread: they take more than a millisecond.
LONG_BODY_BYTES = BYTES_PER_MS

#: A shorter body fits into one packet with its head, so compression would save no time on the
#: network. Just setting up a compressor costs more than reading a key.
COMPRESSED_BYTES_MIN = 1024

#: Browsers cache files, so files get zlib's best and slowest level, always in a thread.
FILE_LEVEL = 9

_GZIP_FORMAT = 31  # the value of zlib's `wbits` that selects the gzip format

#: A minimal gzip header: method deflate, no file name, no time stamp, operating system "unknown".
#: Source: RFC 1952, section 2.3.
_GZIP_HEAD = b"\x1f\x8b\x08\0\0\0\0\0\0\xff"

_PLAIN_HEADERS = (("Vary", "Accept-Encoding"),)
_GZIP_HEADERS = (*_PLAIN_HEADERS, ("Content-Encoding", "gzip"))

#: Only this many items of `Accept-Encoding` are read.
_CODINGS_MAX = 64

_WEIGHT = re.compile(r"(?:0(?:\.[0-9]*)?|1(?:\.0*)?|\.[0-9]+)")

#: The pieces of a body are joined to this size, so that they need few writes.
_JOINED_BYTES = 256 * 1024

type _Chunks = tuple[bytes, bytes | memoryview]

_TOKEN = re.compile(rb"[\w!#$%&'*+.^`|~-]+")
_CONTROLS = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]+")
_CONTENT_LENGTH = HeaderName("Content-Length")

_PHRASES = {status.value: status.phrase for status in HTTPStatus}
STATUS_LINES = {
    status: f"HTTP/1.1 {status} {_PHRASES.get(status, '')}".encode() for status in range(100, 600)
}


class JsonPiece(bytes):
    """A part of a list as an escaped JSON array. Many responses may share it."""

    @classmethod
    def of(cls, array: bytes) -> JsonPiece:
        return cls(_format_json(array, pretty=False))

    @property
    def size(self) -> int:
        """The estimated memory, with that of `deflated`."""
        return len(self) * 5 // 4

    @cached_property
    def deflated(self) -> bytes:
        """The compressed items of the array, without its brackets."""
        return _deflated(memoryview(self)[1:-1])


def encode_head(response: ApiResponse) -> Head:
    """Return the headers with `Content-Length`. Raises `ValueError` if a name is not ASCII.

    uvicorn fails a response with an invalid header. So control characters in a value become spaces,
    and a header whose name is no token is left out.
    """
    headers = filter(None, starmap(_encode_header, response.headers))
    if response.stream is not None or response.status in (204, 304):  # RFC 9110, section 8.6
        return tuple(headers)
    size = sum(map(len, response.pieces)) if response.pieces else len(response.body)
    return *headers, (_CONTENT_LENGTH, b"%d" % size)


@lru_cache(maxsize=64)  # most headers repeat, and cached responses then share them
def _encode_header(name: str, value: str) -> tuple[HeaderName, bytes] | None:
    if (encoded := _encode_name(name)) is None:
        return None
    if not value.isprintable():
        value = _CONTROLS.sub(" ", value).strip()
    return encoded, value.encode("utf-8", "surrogateescape")


@lru_cache(maxsize=256)
def _encode_name(name: str) -> HeaderName | None:
    encoded = HeaderName(name)
    return encoded if _TOKEN.fullmatch(encoded) else None


async def format_body(response: ApiResponse, pretty: bool, gzip: bool) -> None:
    """Give the response its final body, and the headers that describe the encoding."""
    if response.pieces:
        is_costly = max(map(len, response.pieces)) > 2 * LONG_BODY_BYTES
        parts = _one_array(response.pieces, pretty)
        chunks = _joined(_compressed(parts) if gzip else (part[:2] for part in parts))
        response.pieces = deque(filter(None, await collected(chunks, is_costly=is_costly)))
        if len(response.pieces) == 1:
            response.body = response.pieces[0]
            response.pieces = None
        response.headers += _GZIP_HEADERS if gzip else _PLAIN_HEADERS
    elif gzip and (response.is_file or len(response.body) > LONG_BODY_BYTES):
        await asyncio.to_thread(_format_whole_body, response, pretty, gzip)
    else:
        _format_whole_body(response, pretty, gzip)


def _format_whole_body(response: ApiResponse, pretty: bool, gzip: bool) -> None:
    """Like `format_body`, but synchronous, and only for a body that is not split into `pieces`."""
    if response.body and response.is_json:
        response.body = _format_json(response.body, pretty) + (b"\n" if pretty else b"")
        response.is_json = False
    if response.body and gzip:
        response.body = compress(response.body, is_file=response.is_file)
        response.headers += _GZIP_HEADERS
    else:
        response.headers += _PLAIN_HEADERS


def _format_json(body: bytes, pretty: bool) -> bytes:
    """Escape `<`, `>`, `&`, U+2028 and U+2029, which occur only in strings. Indent if `pretty`."""
    body = body.replace(b"<", b"\\u003c").replace(b">", b"\\u003e").replace(b"&", b"\\u0026")
    if not body.isascii() and b"\xe2\x80" in body:
        body = body.replace(b"\xe2\x80\xa8", b"\\u2028").replace(b"\xe2\x80\xa9", b"\\u2029")
    return msgspec.json.format(body, indent=4) if pretty else body


@lru_cache(maxsize=8)
def accepts_gzip(header: str) -> bool:
    """Whether `Accept-Encoding` lists gzip with a weight above 0. Like Consul, it ignores `*`."""
    for part in header.lower().split(",")[:_CODINGS_MAX]:
        coding, *parameters = (piece.strip() for piece in part.split(";"))
        if coding == "gzip":
            return _weight(parameters) > 0
    return False


def _weight(parameters: list[str]) -> float:
    for parameter in parameters:
        name, _, value = parameter.partition("=")
        if name.strip() == "q":
            value = value.strip()
            return float(value) if _WEIGHT.fullmatch(value) else 1.0
    return 1.0


def compress(body: bytes, *, is_file: bool = False) -> bytes:
    """Compress `body` with gzip, without a time stamp."""
    if (size := len(body)) >= COMPRESSED_BYTES_MIN:
        if is_file:
            return zlib.compress(body, FILE_LEVEL, _GZIP_FORMAT)
        return fast_zlib.compress(body, LEVEL, _GZIP_FORMAT)
    return _GZIP_HEAD + _stored(body, is_last=True) + struct.pack("<II", zlib.crc32(body), size)


def _stored(text: bytes, *, is_last: bool) -> bytes:
    """Return a short text as an uncompressed deflate block (RFC 1951, 3.2.4)."""
    return struct.pack("<BHH", is_last, len(text), len(text) ^ 0xFFFF) + text


class _Part(NamedTuple):
    """A part of the body: a bracket or a comma, and the items that follow it."""

    before: bytes
    items: bytes | memoryview = b""
    #: The piece that has exactly these items, and so their compressed form.
    piece: JsonPiece | None = None


def _one_array(pieces: deque[bytes], pretty: bool) -> Iterator[_Part]:
    """Merge the JSON arrays in `pieces`, of which there is at least one, into one array."""
    before, comma, closing = (b"[\n", b",\n", b"\n]\n") if pretty else (b"[", b",", b"]")
    cut = len(before)  # a bracket, and with `pretty` the line break next to it
    while pieces:
        piece = pieces.popleft()  # frees the memory of each piece immediately
        if isinstance(piece, JsonPiece) and not pretty:
            yield _Part(before, memoryview(piece)[1:-1], piece)
        else:
            yield _Part(before, memoryview(_format_json(piece, pretty))[cut:-cut])
        before = comma
    yield _Part(closing)


def _compressed(parts: Iterator[_Part]) -> Iterator[_Chunks]:
    """Yield a gzip stream. Each part is compressed separately, so other responses can reuse it."""
    yield _GZIP_HEAD, b""
    checksum = size = 0
    for before, items, piece in parts:
        checksum = fast_zlib.crc32(items, fast_zlib.crc32(before, checksum))
        size += len(before) + len(items)
        deflated = piece.deflated if piece else _deflated(items) if items else b""
        yield _stored(before, is_last=not items), deflated
    yield struct.pack("<II", checksum, size % 2**32), b""


def _deflated(text: bytes | memoryview) -> bytes:
    """Compress `text` to self-contained deflate blocks that end on a byte boundary."""
    compressor = fast_zlib.compressobj(LEVEL, wbits=-zlib.MAX_WBITS)
    return compressor.compress(text) + compressor.flush(fast_zlib.Z_SYNC_FLUSH)


def _joined(parts: Iterator[_Chunks]) -> Iterator[bytes]:
    """Join the parts to about `_JOINED_BYTES`. It yields for each part, mostly b"", as a pause."""
    chunks: list[bytes | memoryview] = []
    size = 0
    for part in parts:
        chunks += part
        size += len(part[1])
        if size < _JOINED_BYTES:
            yield b""
            continue
        yield b"".join(chunks)
        chunks = []
        size = 0
    yield b"".join(chunks)


def batches(items: Iterator[bytes], batch_bytes: int) -> Iterator[list[bytes]]:
    """Yield the items in lists of about this size."""
    batch: list[bytes] = []
    size = 0
    for item in items:
        batch.append(item)
        size += len(item)
        if size >= batch_bytes:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch
