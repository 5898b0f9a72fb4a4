"""Writes a merged configuration in which values are decrypted and placeholders are filled in."""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from registry.errors import InvalidInput

from .decrypter import UNAVAILABLE, Decrypter
from .placeholders import CHARACTERS_MAX, Placeholders, text_of

#: Each value counts as this many characters besides its name, so that their number is bounded too.
_NODE_CHARACTERS: Final = 64


def rewritten(body: bytes, format: str, decrypter: Decrypter, *, fills: bool) -> bytes:
    """Convert `body` to `format` and decrypt it. With `fills`, also fill in placeholders.

    `body` is JSON: flat names for the format "properties", and otherwise a tree.
    """
    tree = msgspec.json.decode(body)
    encrypted = _leaves(tree)
    values = decrypter.decrypted(encrypted)
    placeholders = Placeholders(values)

    def final(name: str) -> Any:
        value = values[name]
        return placeholders.filled(value) if fills and isinstance(value, str) else value

    invalid = {name: UNAVAILABLE for name in values if name not in encrypted}
    tree = _mapped(tree, "", final, encrypted.keys() - values.keys()) | invalid
    if format == "properties":
        return "".join(map(_line, tree.items())).encode()
    return msgspec.yaml.encode(tree) if format == "yaml" else msgspec.json.encode(tree)


def _children(node: dict[str, Any] | list[Any], name: str) -> Iterator[tuple[Any, str, Any]]:
    """The key or index, the full name and the value of each child."""
    if isinstance(node, list):
        return ((at, f"{name}[{at}]", each) for at, each in enumerate(node))
    return ((key, f"{name}.{key}" if name else key, each) for key, each in node.items())


def _nodes(node: Any, name: str) -> Iterator[tuple[str, Any]]:
    yield name, node
    if isinstance(node, dict | list):
        for _, child_name, child in _children(node, name):
            yield from _nodes(child, child_name)


def _leaves(tree: Any) -> dict[str, Any]:
    """Return each scalar by its full name. Raises `InvalidInput` if the names are too large.

    A full name repeats the names above it, so those of a small file can take gigabytes.
    """
    leaves = {}
    characters = 0
    for name, node in _nodes(tree, ""):
        characters += len(name) + _NODE_CHARACTERS
        if characters > CHARACTERS_MAX:
            remedy = "use fewer values or shorter names, or add ?resolvePlaceholders=false"
            raise InvalidInput(f"the document is too large to fill in or decrypt: {remedy}")
        if not isinstance(node, dict | list):
            leaves[name] = node
    return leaves


def _mapped(node: Any, name: str, final: Callable[[str], Any], left_out: set[str]) -> Any:
    if not isinstance(node, dict | list):
        return final(name)
    children = {
        key: _mapped(child, child_name, final, left_out)
        for key, child_name, child in _children(node, name)
        if child_name not in left_out
    }
    return children if isinstance(node, dict) else list(children.values())


def _line(item: tuple[str, Any]) -> str:
    # JSON's escapes are also valid in Java's properties files.
    name, value = (json.dumps(text_of(each))[1:-1] for each in item)
    return re.sub(r"([ :=#!])", r"\\\1", name) + "=" + re.sub(r"^ ", r"\\ ", value) + "\n"
