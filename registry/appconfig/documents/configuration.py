"""The merged configuration of some sources. `layers.py` has the rules."""

import hashlib
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, Final, NamedTuple

from registry.appconfig.documents.layers import Layers, Node
from registry.appconfig.documents.names import (
    INDEX,
    PLAIN_IN_BRACKETS,
    name_of,
    path_of,
    tree_of,
)
from registry.appconfig.documents.sources import Source
from registry.appconfig.documents.subtrees import nodes_below
from registry.appconfig.documents.values import (
    TypedKey,
    Untyped,
    json_of,
    pack,
    secrets_in,
)
from registry.errors import InvalidInput

#: The types whose equal values mean the same.
_PLAIN: Final = (str, Untyped, int, bool)
_TYPED_KEY: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?|true|false")


class Setting(NamedTuple):
    json: bytes
    origin: str
    is_secret: bool  # whether it is or contains a secret
    identity: bytes  # for comparing values: the encoded value, with secrets replaced by their ids


class Configuration:
    """The result of `merge`, or its subtree `root`, whose values have names relative to it."""

    def __init__(self, sources: Sequence[Source], layers: Layers, root: str = "") -> None:
        self.sources = sources
        self.layers = layers
        self.root = root
        self._tree_nodes = nodes = nodes_below(layers, root) if root else layers.nodes
        #: The nodes that have a value, in output order for flat formats such as properties.
        self.nodes = sorted(nodes, key=lambda node: node.rank) if layers.is_flat else nodes
        self._has_secrets = any(each.secret for each in sources)

    @cached_property
    def digest(self) -> str:
        """Hash the names, the values and their order. A secret is represented by its id."""
        names = [(each.path, each.is_variable) for each in self.nodes]
        values = [each.value for each in self.nodes]
        tree_order = [each.name for each in self._tree_nodes]
        if self.layers.dialect == "spring":
            tree_order += (it.name for it in sorted(self.nodes, key=lambda it: it.binding_rank))
        return hashlib.sha256(pack([self.layers.dialect, names, values, tree_order])).hexdigest()

    @cached_property
    def secrets(self) -> set[str]:
        """The ids of the secrets that the result uses."""
        values = [each.value for each in self.nodes] if self._has_secrets else []
        return {each.id for each in secrets_in(values)}

    def subtree(self, name: str) -> Configuration:
        """Return the mapping `name` alone. Raises `InvalidInput` if there is none."""
        return Configuration(self.sources, self.layers, name)

    def settings(self) -> dict[str, Setting]:
        """Return all settings by full name, such as `db.pool`. A list counts as one setting."""
        return {name: self.setting(node) for name, node in self.by_name().items()}

    def setting(self, node: Node) -> Setting:
        json = json_of(node.value)
        origin = self.sources[node.layer].origin
        is_secret = self._has_secrets and any(secrets_in(node.value))
        return Setting(json, origin, is_secret, pack(node.value) if is_secret else json)

    def by_name(self) -> dict[str, Node]:
        """Index the values by full name.

        If two paths have one name, as in `{a.b: 1, a: {b: 2}}`, the later is named `["a","b"]`.
        """
        found: dict[str, Node] = {}
        for node in self.nodes:
            found[json_of(node.path).decode() if node.name in found else node.name] = node
        return found

    def differences(self, old: Configuration) -> Iterator[tuple[str, Node | None, Node | None]]:
        """Yield the name and the old and new node of each setting that may have another value.

        Only an equal text or integer is skipped, which is what most values are.
        """
        before = old.by_name()
        for name, node in self.by_name().items():
            former = before.pop(name, None)
            kind = type(node.value)
            is_plain = former and kind in _PLAIN and type(former.value) is kind
            if not (former and is_plain and former.value == node.value):
                yield name, former, node
        for name, former in before.items():
            yield name, former, None

    def tree(self) -> dict[str, Any]:
        leaves = ((each.path, each.value) for each in self._tree_nodes)
        if self.layers.dialect == "spring":
            leaves = ((tuple(map(_key_of, path)), _with_keys(value)) for path, value in leaves)
        return tree_of(leaves)


def _key_of(word: str) -> str:
    """Return a word of Spring's as a key of a tree: only properties need `[404]`."""
    if not (plain := PLAIN_IN_BRACKETS.fullmatch(word)):
        return word
    return TypedKey(plain[1]) if _TYPED_KEY.fullmatch(plain[1]) else plain[1]


def _with_keys(value: Any) -> Any:
    """Apply `_key_of` to the mappings inside a list."""
    if isinstance(value, dict):
        return {_key_of(word): _with_keys(item) for word, item in value.items()}
    return list(map(_with_keys, value)) if isinstance(value, list) else value


def merge(sources: Sequence[Source]) -> Configuration:
    """Merge the sources, the lowest first. Raises `InvalidInput`."""
    return Configuration(sources, Layers(sources))


def displaced(old: Configuration, new: Configuration) -> Iterator[str]:
    """Yield the names of overrides that no longer point at the same list item.

    For example, `users[0].pw` is displaced if the new files reorder the list `users`.
    """
    kept = {each.name for each in old.sources} & {each.name for each in new.sources}
    places = [
        (name_of(path), name_of(path[:at]), int(word.strip("[]")))
        for path in map(path_of, sorted(kept))
        for at, word in enumerate(path)
        if at and INDEX.fullmatch(f"[{word.strip('[]')}]")
    ]
    if not places:
        return
    old_files, new_files = (
        Layers([it for it in each.sources if it.document]) for each in (old, new)
    )
    for name, list_name, at in places:
        before = _items(old_files, list_name)
        after = _items(new_files, list_name)
        is_changed = at < len(before) and after[at : at + 1] != [before[at]]
        if is_changed and (len(after) != len(before) or before[at] in after or after[at] in before):
            yield name


def _items(layers: Layers, name: str) -> list[bytes]:
    with suppress(InvalidInput):
        if isinstance(value := layers.find(name), list):
            return list(map(json_of, value))
    return []
