"""Merges documents and assignments into one tree, in which higher layers win.

Mappings are merged key by key. Any other value, including a list or null, replaces the value of a
lower layer. A name keeps the position and spelling of its first occurrence. Dotted and nested names
match each other, so `db.host: x` replaces `db: {host: y}`, but a key such as `example.com` is not
split in the result. Some formats and dialects have their own rules:

    properties   A name can have both a value and names below it.
    spring       The same in each format. `max-size` also sets `maxSize` of a lower layer,
                 and `codes.404` is `codes[404]`.
    dotnet       Case is ignored, `:` separates words, and lists are merged by index.
    helm         Null deletes a name. In files, `a.b` and `a: {b: …}` are two names.
    dynaconf     Case is ignored, and a mapping replaces the lower one (`dynaconf.py`).
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final

from registry.appconfig.documents import dynaconf
from registry.appconfig.documents.json_format import read_json
from registry.appconfig.documents.line_formats import VARIABLE
from registry.appconfig.documents.names import (
    INDEX,
    PLAIN_IN_BRACKETS,
    Index,
    Leaf,
    Path,
    below,
    first_index,
    leaves_of,
    name_of,
    path_of,
    with_lists,
)
from registry.appconfig.documents.parser import Document, reading, validate_value
from registry.appconfig.documents.sources import ON_PROFILE, Source
from registry.appconfig.documents.values import (
    Dialect,
    Scalar,
    Secret,
    Untyped,
    json_of,
    mapped,
    text_of,
)
from registry.errors import InvalidInput

ABSENT: Final = object()


def _dotted(name: str) -> str:
    """Write Spring's `codes[404]` as `codes.404`, and the word `[404]` as `404`."""
    if "[" not in name:
        return name
    return PLAIN_IN_BRACKETS.sub(lambda match: "." * bool(match.start()) + match[1], name)


#: Gives all spellings of a name or a word one form, by dialect.
_FOLDS: Final[dict[Dialect, Callable[[str], str]]] = {
    "dotnet": str.lower,
    "dynaconf": str.lower,
    "spring": _dotted,
}


@dataclass(slots=True, eq=False)
class Node:
    """A key in the merged tree. It has a value, child keys, or both."""

    path: Path
    name: str
    children: dict[str, Node] = field(default_factory=dict)
    value: Any = ABSENT
    layer: int = -1  # the position of the source that set the value
    rank: int = 0  # the order in which the nodes first got a value
    # The sort key of the properties sent to Spring: the highest layer first, then in file order.
    binding_rank: tuple[int, int] = (0, 0)
    is_variable: bool = False  # the name is that of an environment variable

    def tree(self) -> Any:
        """Return the mapping of this node's children, or its value if it has none."""
        return {each.path[-1]: each.tree() for each in self.children.values()} or self.value

    def walk(self) -> Iterator[Node]:
        """This node and all below it, in order."""
        stack = [self]
        while stack:
            yield (node := stack.pop())
            if node.children:
                stack += reversed(node.children.values())


class Layers:
    """The merged tree of some sources, which are given lowest first. Raises `InvalidInput`."""

    def __init__(self, sources: Sequence[Source]) -> None:
        documents = {
            at: Document.decode(it.document) for at, it in enumerate(sources) if it.document
        }
        #: The dialect of the document with the highest precedence. Overrides use this dialect too.
        self.dialect: Dialect = next((each.dialect for each in reversed(documents.values())), "")
        #: Whether any document is a flat list of names such as `db.host`. Nesting such names in the
        #: tree loses their order.
        self.is_flat = any(map(_is_flat, documents.values()))
        is_env = next((each.format == "env" for each in reversed(documents.values())), False)
        self._fold = _FOLDS.get(self.dialect, str)
        self._root = Node((), "")
        # Nodes with a value, and nodes with children, by full name in the dialect's one form.
        self._leaves: dict[str, Node] = {}
        self._branches: dict[str, Node] = {}
        self._spellings: dict[str, str] = {}  # for Spring: `_relaxed(name)` -> name
        # For .NET: (list node, index as written) -> the item's actual position in the list.
        self._indexes: dict[tuple[Node, str], int] = {}
        self._ranks = count(1)
        for at, source in enumerate(sources):
            self._layer = at
            if source.document:
                self._add_document(documents[at])
            else:
                self._add_assignment(source, is_variable=is_env)
        #: The nodes that have a value, in the order of the tree.
        self.nodes = [each for each in self._root.walk() if each.value is not ABSENT]
        if self.dialect == "spring":
            _align_spellings(self.nodes)

    def find(self, name: str) -> Any:
        """Return the merged value of the setting `name`, such as `db.hosts[0]`, or `ABSENT`."""
        head, rest = self._split(name)
        node = self._leaf(head)
        value = node.value if node else ABSENT
        while rest:
            _, value, rest = self._step(value, rest)
        return value

    def folded(self, name: str) -> str:
        """Return the form that all spellings of a name have in this dialect."""
        return self._fold(name.replace(":", ".") if self.dialect == "dotnet" else name)

    def _add_document(self, document: Document) -> None:
        is_flat = _is_flat(document)
        is_dynaconf = document.dialect == "dynaconf"
        for path, value in self._replacing(document) if is_dynaconf else leaves_in(document):
            if document.dialect == "spring" and ON_PROFILE.fullmatch(name_of(path)):
                # Drop the profile condition, or Spring would apply it to the whole merged result.
                continue
            if document.dialect == "dotnet" and self._set_in_list(path, value):
                continue
            node = self._place(path, is_flat, is_split=document.format == "properties")
            if value is None and document.dialect == "helm" and _is_of_lower_layer(node):
                self._delete(node)
                continue
            if document.dialect == "dotnet":
                if value is None and node.children:
                    continue
                value = _merged_by_index(node.value, value)
            self._set(node, value, is_flat)
            node.binding_rank = -self._layer, next(self._ranks)
            node.is_variable |= document.format == "env"

    def _replacing(self, document: Document) -> Iterator[Leaf]:
        """Yield the leaves of a dynaconf document, after clearing each top-level name it sets."""
        tree = (
            mapped(document.tree, dynaconf.unquoted) if document.format == "ini" else document.tree
        )
        for path, new, is_merged in dynaconf.assignments(tree):
            node = self._place(path, is_flat=False, is_split=False)
            value = dynaconf.merged(node.tree(), new, is_merged)
            self._set(node, None, is_flat=False)
            yield from leaves_of({path[-1]: value}, path[:-1])

    def _add_assignment(self, source: Source, is_variable: bool) -> None:
        try:
            (head, rest), value = self._split(source.name), _assigned_value(source)
            leaves = leaves_of(value, head) if type(value) is dict and value and not rest else None
            if leaves and not self.is_flat and (replaced := self._leaf(head)):
                self._unset(replaced)
            for path, each in leaves or [(head, value)]:
                node = self._place(path, is_flat=True, is_split=True)
                if is_variable and node.value is ABSENT and VARIABLE.fullmatch(node.name):
                    node.is_variable = True
                if node.value is ABSENT:  # an overridden name keeps its position
                    node.binding_rank = -self._layer, next(self._ranks)
                self._set(node, self._assigned(node.value, rest, each), self.is_flat)
        except InvalidInput as error:
            raise InvalidInput(f"{source.name} ({source.origin}) cannot be set: {error}") from None

    def _leaf(self, path: Path) -> Node | None:
        return self._leaves.get(self._fold(name_of(path)))

    def _place(self, path: Path, is_flat: bool, is_split: bool) -> Node:
        """Find or create the node of a path.

        `is_split` means that the path comes from splitting a dotted name, so its nesting is a
        guess.
        """
        if (leaf := self._leaf(path)) and (
            is_flat
            or leaf.path == path
            or (self.dialect != "helm" and leaf.layer < self._layer and not self._at(path))
        ):
            return leaf
        node, rest = self._nearest_branch(path) if is_split else (self._root, path)
        for word in rest:
            if node.value is not ABSENT and self._gives_way(node, word, is_flat):
                self._unset(node)
            if (child := node.children.get(key := self._fold(word))) is None:
                name = below(node.name, word) if node.path else str(word)
                child = node.children[key] = Node((*node.path, word), name)
                if node.path:
                    self._branches.setdefault(self._fold(node.name), node)
            node = child
        return node

    def _gives_way(self, node: Node, word: str, is_flat: bool) -> bool:
        """Whether a node loses its value when a name below it is set."""
        if not is_flat or node.value == {} or (node.value is None and self.dialect != "spring"):
            return True
        return type(word) is Index and node.layer < self._layer

    def _at(self, path: Path) -> Node | None:
        node: Node | None = self._root
        for word in path:
            node = node and node.children.get(self._fold(word))
        return node

    def _nearest_branch(self, path: Path) -> tuple[Node, Path]:
        for length in range(len(path), 0, -1):
            if node := self._branches.get(self._fold(name_of(path[:length]))):
                return node, path[length:]
        return self._root, path

    def _set(self, node: Node, value: Any, is_flat: bool) -> None:
        if value == {} and (node.children or (is_flat and node.value is not ABSENT)):
            return
        can_have_both = is_flat or node.value is not ABSENT
        for key, child in [*node.children.items()]:
            if not can_have_both or (isinstance(value, list) and INDEX.fullmatch(child.path[-1])):
                self._forget(node.children.pop(key))
        node.value, node.layer, node.rank = value, self._layer, node.rank or next(self._ranks)
        self._leaves[self._fold(node.name)] = node
        if self.dialect == "spring":
            self._spellings[_relaxed(node.name)] = node.name
        if value == {}:
            self._branches.setdefault(self._fold(node.name), node)

    def _unset(self, node: Node) -> None:
        node.value = ABSENT
        if self._leaves.get(key := self._fold(node.name)) is node:
            del self._leaves[key]

    def _forget(self, top: Node) -> None:
        for node in top.walk():
            self._unset(node)
            if self._branches.get(key := self._fold(node.name)) is node:
                del self._branches[key]

    def _delete(self, node: Node) -> None:
        parent = self._at(node.path[:-1])
        assert parent is not None
        self._forget(parent.children.pop(self._fold(node.path[-1])))
        if parent.path:
            self._set(parent, {}, is_flat=True)

    # Assignments to a part of a list

    def _split(self, name: str) -> tuple[Path, Path]:
        """Split a name into the path of a node and the path inside that node's value.

        A list is a single node, so `db.hosts[0]` gives `("db", "hosts")` and `("[0]",)`.
        """
        path = path_of(self._known_spelling(name))
        if self._leaf(path):
            return path, ()
        if at := self._list_at(path):
            return path[:at], path[at:]
        at = first_index(path)
        branch = self._branches.get(self._fold(name_of(path[:at])))
        return (path[:at], path[at:]) if at and not (branch and branch.children) else (path, ())

    def _known_spelling(self, name: str) -> str:
        if self._fold(name) in self._leaves:
            return name
        if self.dialect == "spring":
            head, bracket, rest = name.partition("[")
            known = self._spellings.get(_relaxed(head), head)
            return name if self._fold(head) in self._leaves else known + bracket + rest
        return name.replace(":", ".") if self.dialect == "dotnet" else name

    def _list_at(self, path: Path) -> int:
        """If `path` leads into a list, return the length of the list's own path. Otherwise 0."""
        for at in range(1, len(path)):
            if (leaf := self._leaf(path[:at])) and isinstance(leaf.value, list):
                return at
        return 0

    def _set_in_list(self, path: Path, value: Any) -> bool:
        """Set a list item by its .NET name, such as `Hosts:1`, if `Hosts` is a list.

        As in .NET, gaps between the indexes are closed.
        """
        at = self._list_at(path)
        if not (at and INDEX.fullmatch(f"[{path[at]}]") and (node := self._leaf(path[:at]))):
            return False
        index = min(int(path[at]), len(node.value))
        index = self._indexes.setdefault((node, path[at]), index)
        self._set(node, self._assigned(node.value, (str(index), *path[at + 1 :]), value), False)
        return True

    def _step(self, value: Any, path: Path) -> tuple[int | str, Any, Path]:
        """Follow `path` one step into `value`. Return the key, the item and the remaining path."""
        if isinstance(value, dict):
            keys = {self._fold(each): each for each in value}
            for length in range(len(path), 0, -1):
                if (key := keys.get(self._fold(name_of(path[:length])))) is not None:
                    return key, value[key], path[length:]
        elif isinstance(value, list) or type(path[0]) is Index:
            items = value if isinstance(value, list) else []
            digits = path[0].strip("[]")
            if not INDEX.fullmatch(f"[{digits}]") or (index := int(digits)) > len(items):
                raise InvalidInput(f"the list takes an index from [0] to [{len(items)}]")
            return index, items[index] if index < len(items) else ABSENT, path[1:]
        return path[0], ABSENT, path[1:]

    def _assigned(self, old: Any, path: Path, new: Any) -> Any:
        if not path:
            return _respelled(old, new)
        if isinstance(old, Secret):
            raise InvalidInput("it is a part of a secret, so set the whole secret")
        key, inner, rest = self._step(old, path)
        inner = self._assigned(inner, rest, new)
        if isinstance(key, str):
            return (old if isinstance(old, dict) else {}) | {key: inner}
        return [*old[:key], inner, *old[key + 1 :]] if isinstance(old, list) else [inner]


def _is_flat(document: Document) -> bool:
    return document.format in ("properties", "env") or document.dialect == "spring"


def _is_of_lower_layer(node: Node) -> bool:
    return node.value is not ABSENT or bool(node.children)


def leaves_in(document: Document) -> Iterable[Leaf]:
    """Return a document's (path, value) pairs. Its format and dialect decide how keys are split."""
    if document.format == "properties":
        return with_lists((path_of(name), Untyped(text)) for name, text in document.tree.items())
    is_untyped = document.format in ("env", "ini")
    leaves = list(leaves_of(mapped(document.tree, Untyped) if is_untyped else document.tree))
    if document.dialect == "dotnet" and document.format != "env":
        return ((tuple(":".join(path).split(":")), value) for path, value in leaves)
    if document.dialect == "spring" and any("[" in "".join(path) for path, _ in leaves):
        return with_lists((tuple(_split_indexes(path)), value) for path, value in leaves)
    return leaves


def _split_indexes(path: Path) -> Iterator[str]:
    for word in path:
        yield from path_of(word) if INDEX.search(word, 1) else (word,)


def _assigned_value(source: Source) -> Any:
    with reading():
        validate_value(value := read_json(source.value))
    if not source.secret:
        return value
    return Secret(value=value, is_revealed=bool(source.value), id=source.secret)


def _respelled(old: Any, new: Any) -> Any:
    """Return `new`, reusing the spelling of `old` (such as `0x10` for 16) where they are equal.

    An override that repeats a file's value then leaves the configuration's digest unchanged.
    """
    if isinstance(old, list) and isinstance(new, list):
        return [*map(_respelled, old, new, strict=False), *new[len(old) :]]
    if isinstance(old, dict) and isinstance(new, dict):
        keys = {key: key for key in old}
        return {keys.get(key, key): _respelled(old.get(key), each) for key, each in new.items()}
    if not isinstance(new, (str, int, Scalar)):
        return new
    if isinstance(old, Untyped):
        return old if old == text_of(new) else Untyped(new) if isinstance(new, str) else new
    return old if isinstance(old, Scalar) and json_of(old) == json_of(new) else new


def _merged_by_index(old: Any, new: Any) -> Any:
    if isinstance(old, list) and isinstance(new, list):
        return [*map(_merged_by_index, old, new, strict=False), *old[len(new) :], *new[len(old) :]]
    if isinstance(old, dict) and isinstance(new, dict):
        keys = {key.lower(): key for key in old}
        new = {keys.get(key.lower(), key): each for key, each in new.items()}
        return old | {key: _merged_by_index(old.get(key), each) for key, each in new.items()}
    return new


def _relaxed(name: str) -> str:
    """Normalize a name as Spring's relaxed binding does. Text in brackets is kept as it is."""
    head, bracket, rest = name.partition("[")
    return head.replace("-", "").replace("_", "").lower() + bracket + rest


def _align_spellings(nodes: list[Node]) -> None:
    """Give all spellings of a Spring property the value of the highest layer.

    Spring treats `max-size` and `maxSize` as one property. We send it a single merged source, so it
    might pick the spelling from a lower layer. Upper-case names keep their values, because a
    placeholder such as `${DB_URL}` is looked up by its exact spelling.
    """
    highest: dict[str, Node] = {}
    for node in sorted(nodes, key=lambda each: -each.layer):
        first = highest.setdefault(_relaxed(node.name), node)
        if first.layer > node.layer and first.value != {} and not node.name.isupper():
            node.value = first.value
            node.layer = first.layer
