"""Converts between the MessagePack structs of Consul's RPC and the JSON of the HTTP API.

Consul uses an old version of MessagePack with a single type, "raw", for text and bytes. `decode`
turns each raw value into a `str`, with surrogates for bytes that are not UTF-8, and `as_bytes`
recovers the bytes.

A struct has the same field names in both formats, and embedded structs are flat in both. The few
fields whose values differ are listed here by name. All others pass unchanged, so a new field needs
no code.
"""

import base64
import json
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple, NoReturn

import msgpack  # type: ignore[import-untyped]

from registry.values.sizes.limits import CALL_VALUES, NESTING
from registry.values.text.durations import parse_duration
from registry.values.text.times import pack_go_time, unpack_go_time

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
    """Return an encoder that writes both text and bytes as the old MessagePack type "raw"."""
    return msgpack.Packer(use_bin_type=False, unicode_errors="surrogateescape")


def encode(value: Any) -> bytes:
    return bytes(packer().pack(value))


def as_bytes(raw: str | bytes) -> bytes:
    """Return the original bytes of a string that `decode` has produced."""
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
    """Converts bytes, a time or a duration between its MessagePack form and its JSON string."""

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
    """Convert a decoded RPC value to JSON for the HTTP API. `holder` names its parent field.

    Go sends every field of a struct. Fields with the zero value are dropped, so that the API
    rejects an unknown field only if it is really used. Empty maps and tags are kept, because the
    client's anti-entropy distinguishes empty from missing.
    """
    if not levels:
        raise ValueError(str(NESTING.error()))
    if isinstance(value, list):
        return [to_json(item, holder, levels - 1) for item in value]
    if not isinstance(value, dict) or holder in _MAPS:
        return value
    found = {}
    local = _LOCAL_FIELDS.get(holder, ())
    for name, given in value.items():
        if given is None or name in local:
            continue
        form = _FORMS.get(name) if given else None
        item = form.to_json(given) if form else to_json(given, name, levels - 1)
        if item or name == "Tags" or name in _MAPS:
            found[name] = item
    return found


def json_bytes(value: Any) -> bytes:
    """Encode a value as JSON. Invalid UTF-8 is passed on for the API to replace, as in Consul."""
    return as_bytes(json.dumps(value, ensure_ascii=False, separators=(",", ":")))


def from_json(value: Any) -> Any:
    """Convert a JSON value of the HTTP API to its RPC form, in place, and return it."""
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
