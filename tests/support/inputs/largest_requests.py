"""The largest requests for each operation of an OpenAPI document: at the limits, and beyond."""

import json
import re
import socket
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from http.client import HTTPResponse
from typing import Any, NamedTuple
from urllib.parse import quote

from registry.values.sizes import limits

Schema = Mapping[str, Any]

#: Valid values for the parameters that make a read wait, and stay in memory.
_WAITING = {"index": "99999999", "wait": "1ms", "cached": ""}

_MOST_HEADERS = "".join(f"X{at}: {'x' * 100}\r\n" for at in range(limits.HEADERS.maximum - 2))
_MOST_PARAMETERS = "&".join(f"p{at}={'%1b' * 15}" for at in range(limits.PARAMETERS.maximum))

_ARGUMENT = re.compile(r"\{\w+\}")

#: Repeated, each of these keeps some parser busy: no prefix of the text is invalid.
_FILLERS = ("1s", "9", "1.", "a:", "a=1,", "${a}", "://a", "?a=", "ä.", "a ", "%41", "/")

#: Room for the path and the other parts of a request.
_REST_BYTES = 200


class Shape(NamedTuple):
    """A request without its method. `statuses` are the allowed ones; none: any."""

    name: str
    url: str
    headers: str = ""
    body: bytes = b""
    statuses: tuple[int, ...] = ()


def send(address: tuple[str, int], method: str, shape: Shape) -> tuple[int, bytes]:
    """Send the request without a token. Return the status, and the body if it is an error."""
    head = f"{method} {shape.url} HTTP/1.1\r\nHost: localhost\r\n{shape.headers}"
    if "chunked" not in shape.headers:
        head += f"Content-Length: {len(shape.body)}\r\n"
    with socket.create_connection(address, timeout=120) as connection:
        with suppress(ConnectionError):  # the agent stops reading what it has rejected
            connection.sendall(head.encode() + b"\r\n" + shape.body)
        with HTTPResponse(connection) as response:
            response.begin()
            return response.status, response.read() if response.status >= 400 else b""


def shapes_of(document: Schema, template: str, operation: Schema) -> Iterator[Shape]:
    """Yield the requests for one operation."""
    parameters = [resolved(document, each) for each in operation["parameters"]]
    names = [each["name"] for each in parameters if each["in"] == "query"]
    waiting = "&".join(f"{name}={value}" for name, value in _WAITING.items() if name in names)
    plain = _ARGUMENT.sub("a", template)
    yield from _head_shapes(plain)
    if "{" in template:
        room = (limits.URL.maximum - _REST_BYTES) // template.count("{")
        for name in ("n" * limits.NAME.maximum, "n" * room, "%C3%A4" * (room // 6)):
            path = name.join(_ARGUMENT.split(template))
            yield Shape(f"a name of {len(name)} bytes", f"{path}?{waiting}")
    for each in parameters:
        yield from _parameter_shapes(f"{plain}?{waiting}&", each)
    for media, content in operation.get("requestBody", {}).get("content", {}).items():
        yield Shape("the largest body", plain, body=b"x" * limits.BODY.maximum)
        yield Shape("tiny chunks", plain, "Transfer-Encoding: chunked\r\n", tiny_chunks(20_000))
        if media == "application/json":
            for name, body, statuses in _json_shapes(document, content["schema"]):
                yield Shape(name, plain, body=body, statuses=statuses)


def tiny_chunks(count: int) -> bytes:
    return b"1\r\n \r\n" * count + b"0\r\n\r\n"


def costliest_filter(number: int = 0) -> str:
    """Return an escaped filter of the greatest length. Each number gives another one."""
    term = f"Node=={number} or "
    return quote(term * (limits.FILTER.maximum // len(term) - 1) + "Node==a")


def _head_shapes(path: str) -> Iterator[Shape]:
    most = limits.PARAMETERS.maximum
    yield Shape("a path of 900 kB", path + "x" * 900_000, statuses=(414,))
    yield Shape("too many parameters", f"{path}?" + "a&" * most + "a", statuses=(414,))
    yield Shape("too long a header", path, f"X: {'x' * limits.HEAD.maximum}\r\n", statuses=(431,))
    yield Shape("most parameters", f"{path}?{_MOST_PARAMETERS}")
    yield Shape("most headers", path, _MOST_HEADERS)
    yield Shape("too many headers", path, _MOST_HEADERS + "Y: y\r\n", statuses=(431,))


def _parameter_shapes(url: str, parameter: Schema) -> Iterator[Shape]:
    name = parameter["name"]
    schema = parameter["schema"]
    room = limits.URL.maximum - _REST_BYTES
    if parameter["in"] == "query" and (filler := _filler(schema, url + name)):
        text = quote(filler)
        query = f"?{name}={text * (room // len(text))}"
        yield Shape(f"{filler!r} repeated in {name}", url.partition("?")[0] + query)
    if parameter["in"] == "header":
        yield Shape(f"a long {name}", url, f"{name}: {'a,' * (room // 2)}\r\n")
    elif parameter["in"] == "query" and schema.get("type") == "array":
        count = limits.PARAMETERS.maximum - len(_WAITING) - 1
        yield Shape(f"many {name}", url + "&".join(f"{name}=key:{at}" for at in range(count)))
        yield Shape(f"a list in {name}", f"{url}{name}=" + ",".join(map(str, range(room // 6))))
    elif name == "filter":
        yield Shape("the longest filter", f"{url}filter={costliest_filter()}")
    elif parameter["in"] == "query" and schema == {"type": "string"}:
        yield Shape(f"a long {name}", f"{url}{name}={'%0a%1b' * 50}{'x' * (room - 400)}")


def _json_shapes(document: Schema, schema: Schema) -> Iterator[tuple[str, bytes, tuple[int, ...]]]:
    # Some operations deny before they read the body.
    too_large = (403, 413, 500)
    too_deep = (400, 403, 500)
    depth = limits.NESTING.maximum
    most = limits.LIST.maximum
    yield "4 MB of checks", b'{"Checks":[%b{}]}' % (b'{"TTL":"1s"},' * 320_000), too_large
    yield "too many values", b"[%b{}]" % (b"{}," * 300_000), too_large
    yield "too many keys", _encoded({f"k{at}": 0 for at in range(most + 1)}), too_large
    yield "most keys", _encoded({f"k{at}": 0 for at in range(most)}), ()
    yield "deepest nesting", b"[" * depth + b"]" * depth, ()
    yield "too deep nesting", b'{"a":' * 100_000, too_deep
    yield "a long unknown field", _encoded({"\x7f" * 1_000_000: 0}), ()
    for length in (limits.NAME.maximum, limits.NAME.maximum + 1):
        yield f"names of {length} bytes", _encoded(_filled(document, schema, "n" * length)), ()
    for place, kind, build in _places(document, schema):
        # The schema does not show each duration: the TTL of a session is a plain text.
        may_be_duration = place.count(".") == 1 and _takes_text(kind)
        for filler in sorted({_filler(kind, place), "1s" if may_be_duration else ""} - {""}):
            text = filler * ((limits.BODY.maximum - _REST_BYTES) // len(filler.encode()))
            yield f"{filler!r} repeated in {place}", _encoded(build(text)), ()
        if kind.get("type") == "string" and place.count(".") == 1:
            yield f"a long {place}", _encoded(build("a=1\n" * 30_000)), ()
        elif kind.get("type") == "array":
            item = _filled(document, kind.get("items", {}), "1s", levels=1)
            count = min(
                most, (limits.JSON_VALUES.maximum - 20) // (1 + json.dumps(item).count(":"))
            )
            yield f"the longest {place}", _encoded(build([item] * count)), ()
            yield f"too long a {place}", _encoded(build([{}] * (most + 1))), too_large


def _filler(schema: Schema, place: str) -> str:
    """Return what to repeat in a text. To save time, most places get one filler or none."""
    if "pattern" in schema and "examples" in schema:
        return str(schema["examples"][0])
    at = zlib.crc32(place.encode()) % (4 * len(_FILLERS))
    return _FILLERS[at] if at < len(_FILLERS) and _takes_text(schema) else ""


def _takes_text(schema: Schema) -> bool:
    return any(each.get("type", "string") == "string" for each in schema.get("oneOf", [schema]))


def _places(document: Schema, schema: Schema, place: str = "") -> Iterator[tuple[str, Schema, Any]]:
    """Yield each field's place and schema, and a function that makes a body with a value there."""
    schema = resolved(document, schema)
    yield place, schema, lambda value: value
    if place.count(".") >= 3:
        return
    named = {"Name": "a"} if "Name" in schema.get("properties", {}) else {}
    for name, member in schema.get("properties", {}).items():
        for below, kind, build in _places(document, member, f"{place}.{name}"):
            yield below, kind, lambda value, name=name, build=build: named | {name: build(value)}
    if "items" in schema:
        for below, kind, build in _places(document, schema["items"], f"{place}.0"):
            yield below, kind, lambda value, build=build: [build(value)]


def _filled(document: Schema, schema: Schema, text: str, levels: int = 3) -> Any:
    """Return a value whose free texts are all `text`."""
    schema = resolved(document, schema)
    if schema.get("type") == "string":
        return text
    if "items" in schema:
        return [_filled(document, schema["items"], text, levels)]
    members = schema.get("properties", {}).items() if levels else ()
    return {
        name: _filled(document, member, text, levels - 1)
        for name, member in members
        if member == {"type": "string"} or (levels > 1 and "properties" in member)
    }


def resolved(document: Schema, part: Schema) -> Schema:
    if "$ref" not in part:
        return part
    _, components, section, name = part["$ref"].split("/")
    found: Schema = document[components][section][name]
    return found


def _encoded(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()
