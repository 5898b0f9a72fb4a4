"""Recognizes a name that is a slip of the hand for another name.

Digits never count, because `eu12`, `eu21` and `eu2` are three ordinary names.
"""

from typing import Final

from registry.characters import fold

_LETTERS_MIN: Final = 4


def is_profile_typo(name: str, known: str) -> bool:
    """Whether a name is the known name in another case, or with a slip inside a longer name.

    Short names are often alike on purpose, as `de` and `dev` are. A space around a name is a slip
    too: it comes from a list such as `prod, eu`.
    """
    if fold(name.strip(" \t")) == fold(known):
        return name != known
    return len(known) >= _LETTERS_MIN and (
        _swap_distance(name, known) == 1 or _lacks_letter(name, known, range(1, len(known) - 1))
    )


def is_parameter_typo(name: str, known: str) -> bool:
    """Whether a name has one letter too few or too many, or two neighbours swapped."""
    pairs = (name, known), (known, name)
    has_slip = any(_lacks_letter(short, long, range(len(long))) for short, long in pairs)
    return has_slip or _swap_distance(name, known) == 1


def _lacks_letter(short: str, long: str, places: range) -> bool:
    return len(short) + 1 == len(long) and any(
        long[at].isalpha() and fold(long[:at] + long[at + 1 :]) == fold(short) for at in places
    )


def _swap_distance(first: str, second: str) -> int:
    """Return how far apart the two letters are whose swap gives the other name, or 0."""
    if len(first) != len(second) or not (first + second).isascii():
        return 0
    first, second = fold(first), fold(second)
    match [at for at in range(len(first)) if first[at] != second[at]]:
        case [a, b] if (pair := first[a] + first[b]).isalpha() and pair == second[b] + second[a]:
            return b - a
    return 0
