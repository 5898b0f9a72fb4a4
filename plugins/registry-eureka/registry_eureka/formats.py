"""Eureka's documents as JSON and as XML.

A document is plain data in the shape of the JSON form: "@name" is an attribute in XML, "$" the text
of an element with attributes, and a list a repeated element.
"""

import re
import zlib
from collections.abc import Mapping, Sequence
from typing import Any, NoReturn
from xml.etree import ElementTree
from xml.parsers import expat

import msgspec

_XML_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")
#: XML cannot have these characters at all. One of them would make a client reject the whole list.
_NOT_IN_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")


def decode(body: bytes, *, is_json: bool) -> Any:
    """Parse a JSON or XML body into plain data. Raises `ValueError`."""
    try:
        if is_json:
            return msgspec.json.decode(body)
        root = _parse_xml(body)
        return {root.tag: _data(root)}
    except (msgspec.DecodeError, expat.ExpatError, RecursionError) as error:
        raise ValueError(str(error)) from error


def _parse_xml(body: bytes) -> ElementTree.Element:
    """Parse XML without entities and namespaces, which could both multiply its size."""
    builder = ElementTree.TreeBuilder()
    parser = expat.ParserCreate("utf-8")
    parser.StartDoctypeDeclHandler = _refuse_doctype
    parser.StartElementHandler = builder.start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.data
    parser.Parse(body, True)
    return builder.close()


def _refuse_doctype(*declaration: object) -> NoReturn:
    raise ValueError("a DOCTYPE is not allowed")


def _data(element: ElementTree.Element) -> Any:
    text = (element.text or "").strip()
    fields = {f"@{name}": value for name, value in element.items() if name[:5] != "xmlns"}
    fields |= {child.tag: _data(child) for child in element}
    if not fields:
        return text
    return {**fields, "$": text} if text else fields


def part(name: str, content: Any, *, is_json: bool) -> bytes:
    """Encode an element. The JSON form omits `name`, which the caller writes as its key."""
    if is_json:
        return msgspec.json.encode(content)
    return ElementTree.tostring(_element(name, content), encoding="unicode").encode()


def application(name: str, instances: Sequence[bytes], *, is_json: bool) -> bytes:
    """Build an `application` element from instances that are already encoded."""
    head = part("name", name, is_json=is_json)
    if is_json:
        return b'{"name":%b,"instance":[%b]}' % (head, b",".join(instances))
    return b"<application>%b%b</application>" % (head, b"".join(instances))


def applications(instances: Mapping[str, Sequence[bytes]], code: str, *, is_json: bool) -> bytes:
    """Build the `applications` element from encoded instances. `code` is its `apps__hashcode`."""
    parts = [application(name, instances[name], is_json=is_json) for name in sorted(instances)]
    body = (b"," if is_json else b"").join(parts)
    # Derive the version from the content. Clients skip a delta whose version they have seen, and a
    # counter could repeat a version after the client switches agents.
    values = (zlib.crc32(body) >> 2) + 1, code.encode(), body
    if is_json:
        return b'{"versions__delta":"%d","apps__hashcode":"%b","application":[%b]}' % values
    return (
        b"<applications><versions__delta>%d</versions__delta>"
        b"<apps__hashcode>%b</apps__hashcode>%b</applications>" % values
    )


def _element(name: str, content: Any) -> ElementTree.Element:
    # Eureka spells this one field differently in its two formats.
    element = ElementTree.Element(name.lower() if name == "overriddenStatus" else name)
    for key, value in content.items() if isinstance(content, dict) else [("$", content)]:
        if key == "$":
            # Replace such a character: without it, a name could turn into another service's name.
            element.text = _NOT_IN_XML.sub("\ufffd", str(value))
        elif key in ("@class", "@enabled"):
            element.set(key[1:], value)
        elif _XML_NAME.fullmatch(key):
            items = value if isinstance(value, list) else [value]
            element.extend([_element(key, each) for each in items])
    return element
