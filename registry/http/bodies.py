"""Decodes the JSON bodies of requests as leniently as Consul does."""

from __future__ import annotations

import json
import re
from typing import Any, Final

import msgspec

from registry.http.api import ApiRequest
from registry.http.operations import Body, Refusal

UNDECODABLE: Final = Refusal(400, "Request decode failed: …")
BODY_TOO_LARGE: Final = Refusal(413, "Request body(… bytes) too large…")

_SURROGATES = re.compile("[\ud800-\udfff]")


def json_body(shape: Any, *, required: bool = True) -> Body:
    """Describe a JSON body."""
    return Body(shape, required=required, refusals=(UNDECODABLE, Refusal(413, "… too large…")))


async def read_json(request: ApiRequest, invalid: Refusal = UNDECODABLE) -> Any:
    """Return the decoded body, or {} if it is null. Raises like `decode_json`."""
    value = decode_json(await request.body(), invalid)
    return {} if value is None else value


def decode_json(body: bytes, invalid: Refusal = UNDECODABLE) -> Any:
    """Decode the JSON value at the start of `body`. Raise `invalid` if there is none."""
    if not body or body.isspace():
        raise invalid.error("EOF")
    try:
        return msgspec.json.decode(body)
    except RecursionError:
        raise invalid.error("nested too deeply") from None
    except (msgspec.DecodeError, UnicodeDecodeError):
        return _decode_leniently(body, invalid)


def _decode_leniently(body: bytes, invalid: Refusal) -> Any:
    """Decode JSON that the strict decoder rejects but Consul accepts.

    That is text after the value, and invalid UTF-8 and unpaired surrogates, which become U+FFFD.
    """
    try:
        text = body.decode("utf-8", "replace").lstrip(" \t\r\n")
        value, _ = _LENIENT.raw_decode(text)
    except (ValueError, RecursionError) as problem:
        is_cut = isinstance(problem, json.JSONDecodeError) and problem.pos == len(text)
        raise invalid.error("unexpected EOF" if is_cut else problem) from None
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
