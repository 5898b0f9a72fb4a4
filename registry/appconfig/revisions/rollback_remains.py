"""Finds what later files keep of a rolled-back change. Runs in the sandbox.

A whole file, a text or a list has parts: its lines or items. A change remains while each part that
it added is still there, and each part that it removed is still missing. So an edit of another part
does not count as its correction.
"""

import re
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from registry.appconfig.documents.values import bare, json_of
from registry.appconfig.revisions.comparison import (
    Merger,
    Result,
    RevisionPair,
    profiles_to_compare,
)

_LIST_INDEX: Final = re.compile(r"\[\d+\]")

#: The path within a value, without the indexes of lists, and a line or an encoded item.
_Part = tuple[str, bytes]


def rolled_back(earlier: RevisionPair | None, later: RevisionPair) -> list[str]:
    """Return the settings and whole files where the later files keep a change of the earlier ones.

    Both cases begin at the served files, and have the text of their whole files. Without
    the earlier files, every difference counts.
    """
    first, second = Merger(earlier or later), Merger(later)
    kept = set[str]()
    possible = {*profiles_to_compare(later), *profiles_to_compare(earlier or later)}
    for profiles in later.reported or possible:
        served, new = (second.result(each, profiles) for each in (later.old, later.new))
        bad = first.result(earlier.new, profiles) if earlier else new
        was, wrong, now = map(_settings, (served, bad, new))
        kept.update(it for it in was | wrong if _remains(was.get(it), wrong.get(it), now.get(it)))
        for name in served.files | bad.files:
            digests = [each.files.get(name) for each in (served, bad, new)]
            if digests[0] not in digests[1:]:
                readers = zip((second, first, second), digests, strict=True)
                texts = (None if it is None else _lines("", by.read(it)) for by, it in readers)
                if digests[1] == digests[2] or _remains(*texts):
                    kept.add(name)
    return sorted(kept)


def _remains(served: list[_Part] | None, bad: list[_Part] | None, new: list[_Part] | None) -> bool:
    if served in (bad, new):
        return False
    if bad is None or new is None or bad == new:
        return bad == new
    was, wrong, now = Counter(served or ()), Counter(bad), Counter(new)
    if was == wrong:  # only the order has changed
        orders = [[it for it in each if now[it] == was[it]] for each in (served or [], bad, new)]
        return orders[0] != orders[1] == orders[2]
    is_added = all(now[each] > was[each] for each in wrong - was)
    return is_added and all(now[each] < was[each] for each in was - wrong)


def _settings(result: Result) -> dict[str, list[_Part]]:
    """Return each setting's parts. `a[0]` and `a[1]` of a properties file are one setting."""
    found: dict[str, list[_Part]] = {}
    for name, node in result.configuration.by_name().items():
        parts = _parts(_LIST_INDEX.sub("", name), node.value)
        found.setdefault(_LIST_INDEX.split(name)[0], []).extend(parts)
    return found


def _parts(path: str, value: Any) -> Iterator[_Part]:
    value = bare(value)
    if isinstance(value, list) and value:
        for each in value:
            yield from _parts(path, each)
    elif isinstance(value, dict) and value:
        for key, each in value.items():
            yield from _parts(f"{path}.{key}", each)
    elif isinstance(value, str) and "\n" in value:
        yield from _lines(path, value.encode())
    else:
        yield path, json_of(value)


def _lines(path: str, text: bytes) -> list[_Part]:
    return [(path, each) for each in text.splitlines() if each.strip()] or [(path, b"")]
