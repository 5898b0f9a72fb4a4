"""Finds the values that a schema requires and a configuration lacks, and which of them are secrets.

Only the validator knows which parts of a schema apply to a value, through `$ref`, `allOf` or `if`.
So an empty object is put in the place of each missing value. The validator then says whether that
place is `writeOnly`, and what an object there would need in turn.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from operator import getitem
from typing import Any, Final, NamedTuple

from registry.appconfig.documents.json_schema import Place, Schema, Violation
from registry.appconfig.documents.names import name_of

#: A schema may require itself, so these bound the search inside missing objects.
_LEVELS_MAX: Final = 16
_PLACES_MAX: Final = 1000


class Gap(NamedTuple):
    """A missing value. A missing object has one gap for each value that it requires."""

    name: str  # such as "db.password"
    is_secret: bool  # whether a schema marks it, or a missing object around it, as `writeOnly`


def gaps_of(
    errors: Sequence[Violation], schemas: Sequence[Schema], instance: Any
) -> list[list[Gap]]:
    """Return the gaps of each error; none if it is about a wrong value. Changes `instance`."""
    places = {place for error in errors for place in _missing_places([error])}
    if not places:
        return [[] for _ in errors]
    required = _fill(places, schemas, instance)
    marked = {place for schema in schemas for place in schema.write_only_places(instance)}

    def at(place: Place, is_secret: bool) -> list[Gap]:
        is_secret |= tuple(map(str, place)) in marked
        inner = [gap for child in required.get(place, ()) for gap in at(child, is_secret)]
        words = (f"[{word}]" if isinstance(word, int) else word for word in place)
        return inner or [Gap(name_of(tuple(words)), is_secret)]

    def of(error: Violation) -> list[Gap]:
        if error.missing is not None:
            return at((*error.path, error.missing), is_secret=False)
        # Of the alternatives that only lack values, take the one that is easiest to complete.
        branches = ([*map(of, branch)] for branch in error.branches if all(error.branches))
        choices = ([gap for gaps in branch for gap in gaps] for branch in branches if all(branch))
        return min(choices, key=_effort, default=[])

    return [*map(of, errors)]


def _effort(gaps: list[Gap]) -> tuple[int, int]:
    return sum(not gap.is_secret for gap in gaps), len(gaps)


def _missing_places(errors: Iterable[Violation]) -> Iterator[Place]:
    for error in errors:
        if error.missing is not None:
            yield (*error.path, error.missing)
        for branch in error.branches:
            yield from _missing_places(branch)


def _fill(places: set[Place], schemas: Sequence[Schema], instance: Any) -> dict[Place, list[Place]]:
    """Put empty objects at `places`, and at all that those require. Return what each requires."""
    required = defaultdict(list)
    for level in range(_LEVELS_MAX + 1):
        for *parent, key in places:
            reduce(getitem, parent, instance)[key] = {}
        errors = (error for schema in schemas for error in schema.violations(instance))
        inner = dict.fromkeys(place for place in _missing_places(errors) if place[:-1] in places)
        if not inner or level == _LEVELS_MAX or len(inner) > _PLACES_MAX:
            break
        for place in inner:
            required[place[:-1]].append(place)
        places = set(inner)
    return required
