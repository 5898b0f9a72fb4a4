"""Recognizes a name that is a slip of the hand for another name.

Digits never count, because `eu12`, `eu21` and `eu2` are three ordinary names.
"""


def is_application_typo(name: str, known: str) -> bool:
    """Whether two different names differ only by case, or by two swapped letters."""
    return name != known and (name.lower() == known.lower() or bool(_swap_distance(name, known)))


def _swap_distance(first: str, second: str) -> int:
    """Return how far apart the two letters are whose swap gives the other name, or 0."""
    if len(first) != len(second) or not first.isascii():
        return 0
    first, second = first.lower(), second.lower()
    match [at for at in range(len(first)) if first[at] != second[at]]:
        case [a, b] if (pair := first[a] + first[b]).isalpha() and pair == second[b] + second[a]:
            return b - a
    return 0
