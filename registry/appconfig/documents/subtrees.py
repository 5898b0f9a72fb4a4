"""Selects one mapping of a merged configuration, for a reader that wants nothing else."""

from collections.abc import Iterator
from dataclasses import replace

from registry.appconfig.documents.layers import Layers, Node
from registry.appconfig.documents.names import Index, Path, leaves_of, name_of
from registry.appconfig.documents.values import Secret, bare
from registry.errors import InvalidInput


def nodes_below(layers: Layers, name: str) -> list[Node]:
    """Return copies of the values inside the mapping `name`, with names relative to it.

    Raises `InvalidInput` if there is no such mapping. A key without a value is an empty mapping.
    """
    wanted = layers.folded(name)
    nodes = []
    own = None
    for node in layers.nodes:
        for leaf in _opened(node) if f"{wanted}.".startswith(_stem(layers, node)) else [node]:
            if path := _path_below(layers, leaf.path, wanted):
                nodes.append(replace(leaf, path=path, name=name_of(path)))
            elif _is_masked(leaf) and f"{wanted}.".startswith(_stem(layers, leaf)):
                nodes.append(replace(leaf, path=leaf.path[-1:], name=leaf.path[-1]))
            elif layers.folded(leaf.name) == wanted:
                own = leaf
    if not nodes and (own is None or bare(own.value) not in (None, {})):
        reason = "it is no mapping" if own else "the configuration has no such mapping"
        raise InvalidInput(f"cannot read the subtree {name}: {reason}")
    return nodes


def _stem(layers: Layers, node: Node) -> str:
    return f"{layers.folded(node.name)}."


def _is_masked(node: Node) -> bool:
    """Whether a node is a secret whose value, which may be a mapping, is not known yet."""
    return isinstance(node.value, Secret) and not node.value.is_revealed


def _opened(node: Node) -> Iterator[Node]:
    """Yield the leaves of a secret or a tagged value that is a mapping, or else the node."""
    if not (isinstance(mapping := bare(node.value), dict) and mapping):
        yield node
        return
    for path, value in leaves_of(mapping, node.path):
        is_secret = isinstance(node.value, Secret)
        kept = Secret(value=value, is_revealed=True, id=node.value.id) if is_secret else value
        yield replace(node, path=path, name=name_of(path), value=kept)


def _path_below(layers: Layers, path: Path, wanted: str) -> Path:
    """Return the part of `path` inside the mapping with the folded name `wanted`, or ()."""
    for length in range(1, len(path) + 1):
        head, rest = layers.folded(name_of(path[:length])), path[length:]
        if head == wanted:
            return () if rest and type(rest[0]) is Index else rest
        if head.startswith(f"{wanted}."):  # the mapping ends inside a dotted key
            tail = head.removeprefix(f"{wanted}.")
            # For Helm, `a.b` is one key, and has nothing to do with the mapping `a`.
            is_split = tail and layers.dialect != "helm"
            return (path[length - 1][-len(tail) :], *rest) if is_split else ()
        if not wanted.startswith(head):
            break
    return ()
