"""Converts between a tree, its paths and full names.

The path `("db", "hosts", "[0]")` has the name `db.hosts[0]`. A word of a path may contain dots, as
`example.com` does, so several paths can have one name. `name_of(path_of(name))` is always `name`.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from registry.appconfig.documents.values import DEPTH_MAX, Unwritable, bare, text_of
from registry.errors import InvalidInput

Path = tuple[str, ...]
Leaf = tuple[Path, Any]

INDEX: Final = re.compile(r"\[(?:0|[1-9][0-9]{0,8})\]")
_WORD: Final = re.compile(r"\[[^\[\]]*\]|[^.\[]+(?:\.\[[^\[\]]*\])*")
#: A word in Spring's brackets that names the same key without them, as `[404]` does.
PLAIN_IN_BRACKETS: Final = re.compile(r"\[([A-Za-z0-9-]++|-?[0-9]++\.[0-9]++)\]")


class Index(str):
    """A path element that is a list index, such as the `[0]` of `hosts[0]`."""

    __slots__ = ()


def below(name: str, word: str) -> str:
    return name + word if word[:1] == "[" else f"{name}.{word}"


def name_of(path: Path) -> str:
    name = ".".join(path)
    if ".[" in name:
        name = path[0] + "".join(below("", word) for word in path[1:])
    return str(name)


def path_of(name: str) -> Path:
    """Split a name at dots and brackets. An irregular name, such as `a..b`, is not split."""
    path = tuple(_WORD.findall(name))
    if not path or name_of(path) != name:
        return (name,)
    if len(path) > DEPTH_MAX:
        raise InvalidInput(f"a name has more than {DEPTH_MAX} parts")
    return tuple(Index(it) if INDEX.fullmatch(it) else it for it in path) if "[" in name else path


def first_index(path: Path) -> int:
    """Return the position of the first list index in `path`, ignoring `path[0]`; 0 if none."""
    return next((at for at, word in enumerate(path) if at and type(word) is Index), 0)


def leaves_of(mapping: dict[str, Any], path: Path = ()) -> Iterator[Leaf]:
    """Yield (path, value) for each leaf of nested mappings. Lists and empty mappings are leaves."""
    for word, value in mapping.items():
        if isinstance(value, dict) and value:
            yield from leaves_of(value, (*path, word))
        else:
            yield (*path, word), value


def tree_of(leaves: Iterable[Leaf]) -> dict[str, Any]:
    """Nest values by their paths.

    If `acme` has both a value and names below it, those names keep their dots:
    `{acme: INFO, acme.sql: DEBUG}`. If that value is null, it is left out.
    """
    values = dict(leaves)
    root: dict[str, Any] = {}
    for path, value in values.items():
        branch = root
        at = 0
        while at < len(path) - 1 and values.get(path[: at + 1]) is None:
            if branch.get(path[at]) is None:
                branch[path[at]] = {}
            elif not isinstance(branch[path[at]], dict):
                break
            branch = branch[path[at]]
            at = at + 1
        word = path[at] if at == len(path) - 1 else name_of(path[at:])
        if word not in branch:
            branch[word] = value
        elif value is not None:  # a dotted word has already created a mapping with this name
            names = {name_of(rest): each for rest, each in leaves_of({word: branch[word]})}
            if any(branch.get(name) is not None for name in names):
                raise Unwritable(f"two values have the name {name_of(path)}: rename one")
            branch |= names | {word: value}
    return root


def with_lists(leaves: Iterable[Leaf]) -> Iterator[Leaf]:
    """Combine `hosts[0]` and `hosts[1]` into one list, unless the indexes have a gap."""
    groups: dict[Path, list[Leaf]] = {}
    for path, value in leaves:
        groups.setdefault(path[: first_index(path) or None], []).append((path, value))
    for head, group in groups.items():
        items = _items(len(head), group)
        yield from group if items is None else [(head, items)]


def _items(at: int, group: list[Leaf]) -> list[Any] | None:
    by_index: dict[int, list[Leaf]] = {}
    for path, value in group:
        if len(path) == at:
            return None
        by_index.setdefault(int(path[at][1:-1]), []).append((("item", *path[at + 1 :]), value))
    trees = [tree_of(with_lists(by_index.get(index, []))) for index in range(len(by_index))]
    return [each["item"] for each in trees] if all(len(each) == 1 for each in trees) else None


def scalars_of(path: Path, value: Any, show: Callable[[Any], Any] = text_of) -> Iterator[Leaf]:
    """Flatten a value as Spring does: an empty list yields "", an empty mapping nothing."""
    value = bare(value)
    if isinstance(value, dict):
        for word, each in value.items():
            yield from scalars_of((*path, word), each, show)
    elif isinstance(value, list):
        for index, each in enumerate(value):
            # An empty mapping becomes "", so that the indexes have no gap.
            yield from scalars_of((*path, f"[{index}]"), "" if each == {} else each, show)
        if not value:
            yield path, ""
    else:
        yield path, show(value)
