"""Decodes the JSON bodies of requests as leniently as Consul does."""

import json
import re
from itertools import accumulate
from typing import Any, Final

import msgspec

from registry.http.api import ApiRequest
from registry.http.operations import Body, ErrorResponse
from registry.runtime.pacing.step_queue import wait_for_slice
from registry.values.sizes import limits

UNDECODABLE: Final = ErrorResponse(400, "Request decode failed: …")
BODY_TOO_LARGE: Final = ErrorResponse(413, "Request body(… bytes) too large…")

#: A body within these limits takes about a millisecond to decode. Larger bodies are queued.
_SMALL_BYTES, _SMALL_VALUES = 16 << 10, 128

#: For `bytes.translate`: opening brackets become 1, closing ones -1, and all else is deleted.
_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NO_BRACKETS: Final = bytes(set(range(256)) - set(b"[{]}"))

_SURROGATES = re.compile("[\ud800-\udfff]")


def json_body(shape: Any, *, required: bool = True) -> Body:
    """Describe a JSON body."""
    return Body(shape, required=required, errors=(UNDECODABLE, ErrorResponse(413, "… too large…")))


async def read_json(request: ApiRequest, invalid: ErrorResponse = UNDECODABLE) -> Any:
    """Return the decoded body, or {} if it is null. Raises like `decode_json`."""
    value = decode_json(await json_bytes(request), invalid)
    return {} if value is None else value


async def json_bytes(request: ApiRequest) -> bytes:
    """Read the body. If it is large, also wait in a queue, because decoding it will be slow."""
    body = await request.body()
    await wait_if_large(body)
    return body


async def wait_if_large(body: bytes) -> None:
    if len(body) > _SMALL_BYTES or _count_values(body) > _SMALL_VALUES:
        await wait_for_slice(len(body), may_refuse=True)


def _count_values(text: bytes) -> int:
    """Return a cheap upper bound for the number of values in a JSON text."""
    return 1 + text.count(b",") + text.count(b"[") + text.count(b"{")


def validate_shape(body: bytes, invalid: ErrorResponse = UNDECODABLE) -> int:
    """Return an upper bound for the number of JSON values, without decoding them.

    Raise `invalid` for too deep nesting, and `TooLarge` for too many values.
    """
    if (count := _count_values(body)) <= limits.NESTING.maximum:
        return count
    # Remove the strings, so that brackets in them do not count. The number of splits can be
    # limited, because each value has at most four quotes, as in `"name": "text"`.
    quotes_max = 4 * limits.JSON_VALUES.maximum
    unescaped = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    marks = b'"'.join(unescaped.split(b'"', quotes_max)[::2])
    steps = marks.translate(_STEPS, _NO_BRACKETS)[: 2 * limits.JSON_VALUES.maximum]
    if max(accumulate(memoryview(steps).cast("b")), default=0) > limits.NESTING.maximum:
        raise invalid.error(f"nested too deeply; use at most {limits.NESTING.maximum} levels")
    count = _count_values(marks) - marks.count(b"[]") - marks.count(b"{}")
    limits.JSON_VALUES.validate(count)
    return count


def decode_json(body: bytes, invalid: ErrorResponse = UNDECODABLE) -> Any:
    """Decode the JSON value at the start of `body`. Raise `invalid` if there is none.

    Raises `TooLarge` for too many values, or too long a list.
    """
    if not body or body.isspace():
        raise invalid.error("EOF")
    count = validate_shape(body, invalid)
    try:
        value = msgspec.json.decode(body)
    except msgspec.DecodeError, UnicodeDecodeError:
        value = _decode_leniently(body, invalid)
    if count > limits.LIST.maximum:
        limits.validate_sizes(value)
    return value


def _decode_leniently(body: bytes, invalid: ErrorResponse) -> Any:
    """Decode JSON that the strict decoder rejects but Consul accepts.

    That is text after the value, and invalid UTF-8 and unpaired surrogates, which become U+FFFD.
    """
    try:
        text = body.decode("utf-8", "replace").lstrip(" \t\r\n")
        value, _ = _LENIENT.raw_decode(text)
    except ValueError as error:
        is_cut = isinstance(error, json.JSONDecodeError) and error.pos == len(text)
        raise invalid.error("unexpected EOF" if is_cut else error) from None
    return _without_surrogates(value) if b"\\u" in body else value


def _no_constant(name: str) -> Any:
    raise ValueError(f"invalid character '{name[0]}' looking for beginning of value")


_LENIENT = json.JSONDecoder(parse_constant=_no_constant)


def _without_surrogates(value: Any) -> Any:
    if isinstance(value, str):
        return _SURROGATES.sub("�", value)
    if isinstance(value, list):
        return [_without_surrogates(item) for item in value]
    if isinstance(value, dict):
        return {_without_surrogates(key): _without_surrogates(item) for key, item in value.items()}
    return value
