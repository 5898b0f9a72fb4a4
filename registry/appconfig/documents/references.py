"""Fills in the references between the values of a merged configuration, for `?expand`."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from registry.appconfig.documents.layers import Node
from registry.appconfig.documents.names import name_of
from registry.appconfig.documents.values import Tagged, Unwritable, bare, mapped, text_of
from registry.errors import InvalidInput
from registry.values.text.references import expanded, names_in


def texts_by_name(nodes: Sequence[Node]) -> dict[str, str]:
    """Return what a reference can name: each value and each item of a list, unless it is null."""
    return {name: text for node in nodes for name, text in _texts((node.name,), node.value)}


def _texts(path: tuple[str, ...], value: Any) -> Iterator[tuple[str, str]]:
    if (value := bare(value)) is None:
        return
    if len(path) == 1 or not isinstance(value, dict | list):
        yield name_of(path), text_of(value)
    if isinstance(value, dict):
        for word, each in value.items():
            yield from _texts((*path, word), each)
    elif isinstance(value, list):
        for index, each in enumerate(value):
            yield from _texts((*path, f"[{index}]"), each)


def expand(node: Node, texts: Mapping[str, str]) -> list[str]:
    """Fill in a node's value, except for its secrets. Returns the names that it refers to.

    Raises `Unwritable`, and then leaves the node unchanged.
    """
    used: list[str] = []

    def filled(value: Any) -> Any:
        if isinstance(value, Tagged):
            return Tagged(value.tag, mapped(value.value, filled))
        if not isinstance(value, str) or "${" not in value:
            return value
        used.extend(names_in(value))
        return expanded(value, texts)

    try:
        node.value = mapped(node.value, filled)
    except InvalidInput as error:
        raise Unwritable(f"{node.name} {error}") from None
    return used
