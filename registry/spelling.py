"""Finds the name that a user has probably meant, for the hint in an error."""

from collections.abc import Iterable


def closest_name(name: str, known: Iterable[str]) -> str:
    """Return the known name that `name` probably misspells, or "". Case, _ and - do not count."""
    import difflib  # imported here: only errors need it

    def folded(text: str) -> str:
        return text.casefold().replace("_", "").replace("-", "")

    names = {folded(each): each for each in known}
    close = difflib.get_close_matches(folded(name), names, 1, 0.7)
    # Also match anagrams, because difflib misses swapped letters in short names.
    letters = sorted(folded(name))
    close += [each for each in names if sorted(each) == letters]
    return names[close[0]] if close else ""


def did_you_mean(name: str) -> str:
    """Return "; did you mean NAME?" to append to an error, or "" if `name` is empty."""
    return f"; did you mean {name}?" if name else ""
