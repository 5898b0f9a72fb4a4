"""The values of Consul's calls: Go's structs in the old MessagePack, and the same as JSON.

The old MessagePack has one type, "raw", for text and bytes. `decode` makes text of each raw, with
surrogates for bytes that are not UTF-8, and `as_bytes` gives the bytes back.

A struct has the same field names in both formats, and embedded structs are flat in both. The few
fields whose values differ are listed here by name. All others pass unchanged, so a new field needs
no code.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple, NoReturn

import msgpack  # type: ignore[import-untyped]

from registry.values.durations import parse_duration
from registry.values.limits import CALL_VALUES, NESTING
from registry.values.times import pack_go_time, unpack_go_time

_YEAR_ONE: Final = datetime(1, 1, 1, tzinfo=UTC)
_SECOND: Final = timedelta(seconds=1)
_FRACTION: Final = re.compile(r"\.(\d+)")


def decode(data: bytes) -> Any:
    """Return the one value in `data`. Raises `ValueError` if it is invalid or too large."""
    _validate_whole(data)
    room = CALL_VALUES.maximum

    def counted(collection: Any) -> Any:
        nonlocal room
        if (room := room - 1 - len(collection)) < 0:
            raise ValueError(str(CALL_VALUES.error()))
        return collection

    return msgpack.unpackb(
        data,
        unicode_errors="surrogateescape",
        list_hook=counted,
        object_hook=counted,
        max_array_len=room,
        max_map_len=room,
        ext_hook=_refuse_extension,
        max_ext_len=0,  # rejects timestamps, which bypass `ext_hook`
    )


def _validate_whole(data: bytes) -> None:
    """Check that the value is complete before decoding it.

    The decoder allocates each list at its declared length, so three bytes could claim half a MiB.
    """
    scanner = msgpack.Unpacker(max_buffer_size=len(data))
    scanner.feed(data)
    try:
        scanner.skip()
    except msgpack.OutOfData:
        raise ValueError("a value is cut off") from None


def _refuse_extension(code: int, data: bytes) -> NoReturn:
    """Reject extension types. The old MessagePack has none, and they are slow to decode."""
    raise ValueError("an extension type")


def decode_with_kind(data: bytes) -> Any:
    """Decode a string followed by a struct, and store the string in the struct's `Kind`."""
    values = decode(b"\x92" + data)  # 0x92 wraps both values in an array
    return {**values[1], "Kind": values[0]} if isinstance(values[1], dict) else values


def packer() -> msgpack.Packer:
    """Return an encoder that writes text and bytes as raw."""
    return msgpack.Packer(use_bin_type=False, unicode_errors="surrogateescape")


def encode(value: Any) -> bytes:
    return bytes(packer().pack(value))


def as_bytes(raw: str | bytes) -> bytes:
    """Return the bytes of a decoded raw."""
    return raw.encode("utf-8", "surrogateescape") if isinstance(raw, str) else raw


def encode_time(text: str) -> bytes:
    """Return a time of RFC 3339 in Go's binary form."""
    fraction = _FRACTION.search(text)
    nanoseconds = int(fraction[1][:9].ljust(9, "0")) if fraction else 0
    seconds = (datetime.fromisoformat(_FRACTION.sub("", text)) - _YEAR_ONE) // _SECOND
    return pack_go_time(seconds, nanoseconds)


def decode_time(raw: str | bytes) -> str:
    """Return Go's binary time as text of RFC 3339, or "" for the zero time. Raises `ValueError`."""
    try:
        seconds, nanoseconds, _ = unpack_go_time(as_bytes(raw))
        moment = (_YEAR_ONE + seconds * _SECOND).replace(tzinfo=None)
    except (ValueError, OverflowError) as error:
        raise ValueError("invalid time") from error
    return f"{moment.isoformat()}.{nanoseconds:09}Z" if seconds or nanoseconds else ""


class _Form(NamedTuple):
    """Converts the value of a field that JSON shows as text."""

    to_json: Callable[[Any], str]
    from_json: Callable[[str], Any]


_BYTES = _Form(lambda raw: base64.b64encode(as_bytes(raw)).decode(), base64.b64decode)
_GO_TIME = _Form(decode_time, encode_time)
_DURATION = _Form(lambda ns: f"{ns}ns", parse_duration)

#: Fields whose values differ between MessagePack and JSON, in any struct.
_FORMS: Final[Mapping[str, _Form]] = {
    **dict.fromkeys(("Value", "Hash", "Payload"), _BYTES),
    **dict.fromkeys(("CreateTime", "ExpirationTime"), _GO_TIME),
    **dict.fromkeys(("Interval", "Timeout", "DeregisterCriticalServiceAfter"), _DURATION),
    **dict.fromkeys(("ExpirationTTL", "MaxTokenTTL"), _DURATION),
    **dict.fromkeys(("ConnectTimeout", "RequestTimeout", "IdleTimeout"), _DURATION),
    **dict.fromkeys(("LastContact", "LastContactThreshold", "ServerStabilizationTime"), _DURATION),
    **dict.fromkeys(("StableSince", "LastSuccess", "LastError"), _GO_TIME),
}

#: Fields that are maps, not structs. Users choose their keys, so their content is not converted.
_MAPS: Final = frozenset(
    {"Meta", "NodeMeta", "ServiceMeta", "TaggedAddresses", "ServiceTaggedAddresses"}
    | {"Config", "Header", "SidecarService"}
    | {"Subsets", "Add", "Set", "Arguments", "Messages"}
)

#: Parent field -> the fields in it that only the client agent itself uses.
_LOCAL_FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "Service": ("LocallyRegisteredAsSidecar",),
    "Upstreams": ("IngressHosts", "CentrallyConfigured"),
    **dict.fromkeys(("Check", "Checks"), ("Interval", "Timeout")),
}


def to_json(value: Any, holder: str = "", levels: int = NESTING.maximum) -> Any:
    """Return a decoded value as the HTTP API reads it. `holder` is the field that has the value.

    Go sends every field of a struct. Those with the zero value are left out, so the API rejects a
    field that it does not know only if it is in use. Empty maps and tags stay: anti-entropy tells
    them from missing ones.
    """
    if not levels:
        raise ValueError(str(NESTING.error()))
    if isinstance(value, list):
        return [to_json(item, holder, levels - 1) for item in value]
    if not isinstance(value, dict) or holder in _MAPS:
        return value
    found, local = {}, _LOCAL_FIELDS.get(holder, ())
    for name, given in value.items():
        if given is None or name in local:
            continue
        form = _FORMS.get(name) if given else None
        item = form.to_json(given) if form else to_json(given, name, levels - 1)
        if item or name == "Tags" or name in _MAPS:
            found[name] = item
    return found


def json_bytes(value: Any) -> bytes:
    """Return a request body. The API replaces bytes that are not UTF-8, as Consul's does."""
    return as_bytes(json.dumps(value, ensure_ascii=False, separators=(",", ":")))


def from_json(value: Any) -> Any:
    """Change a value of the HTTP API in place, so that `encode` gives Go's form. Return it."""
    if isinstance(value, list):
        for item in value:
            from_json(item)
    elif isinstance(value, dict):
        for name, item in value.items():
            if type(item) is str:
                if name in _FORMS:
                    value[name] = _FORMS[name].from_json(item) if item else None
            elif item and name not in _MAPS:
                from_json(item)
        if isinstance(key := value.get("KeyBase64"), str):  # a key that is not UTF-8
            value["Key"] = base64.b64decode(key)
    return value
