"""Leave out the rules of `mutations/table.py` within this process.

A safety test proves something only if it fails without its rule (consensus.md, section 15). The
core has no switches for that. `without("R-31")` takes the source text of the functions that enforce
the rule, changes it as `RULES` says, and lets all cores of this process run the changed text.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType
from typing import Any

from mutations.edits import edited_functions


@contextmanager
def without(*rules: str) -> Iterator[None]:
    """Leave out `rules` in all cores of this process until the block, or the decorated test, ends.

    Raises `LookupError` if an edit does not fit the source of the core any more.
    """
    sources = edited_functions(*rules)
    changed = {function: _compile(function, source) for function, source in sources.items()}
    original = {function: function.__code__ for function in changed}
    _run(changed)
    try:
        yield
    finally:
        _run(original)


def _compile(function: Any, source: str) -> CodeType:
    module = compile(source, f"{function.__qualname__}, changed", "exec")
    return next(code for code in _codes_in(module) if code.co_name == function.__name__)


def _codes_in(outer: CodeType) -> Iterator[CodeType]:
    """The code of a generic function is inside the code that makes its type parameters."""
    for each in outer.co_consts:
        if isinstance(each, CodeType):
            yield each
            yield from _codes_in(each)


def _run(codes: dict[Any, CodeType]) -> None:
    for function, code in codes.items():
        function.__code__ = code
