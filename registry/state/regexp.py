"""Regular expressions that match in linear time (RE2), with a cache of compiled patterns.

Patterns come from requests. With a backtracking engine, one request could block the server for a
very long time. RE2 reads each character once, and the API documents its syntax.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from registry.errors import StorageError
from registry.values.sizes import limits

#: Longer patterns are rejected before they are compiled.
LENGTH_MAX = limits.PATTERN.maximum

#: The most bytes that one compiled pattern and its cached states may use.
MEMORY_MAX = 1 << 20


class PatternError(ValueError):
    """The pattern is invalid or not supported."""


def _library() -> Any:
    """Import RE2 on first use, because the import takes 3 ms and up to 2.6 MiB."""
    try:
        import re2
    except (ImportError, OSError) as error:
        # `StorageError` stops the server. Inside `apply`, an ordinary error would refuse the
        # command on this server only, and the replicas would diverge.
        raise StorageError(f"cannot load the package google-re2: {error}") from error
    return re2


def _options() -> Any:
    options = _library().Options()
    options.max_mem = MEMORY_MAX
    options.log_errors = False  # the caller reports errors
    return options


class Pattern:
    """A compiled pattern. Raises `PatternError` if the text is invalid."""

    def __init__(self, text: str) -> None:
        if len(text) > LENGTH_MAX:
            raise PatternError("expression is too long")
        re2 = _library()
        try:
            self._compiled = re2.compile(text, _options())
        except (re2.error, UnicodeEncodeError) as error:
            raise PatternError(_reason(error)) from error
        finally:
            re2.purge()  # RE2's own cache would keep 128 patterns of any size
        self.instructions: int = self._compiled.programsize

    def found_in(self, text: str) -> bool:
        """Whether the pattern matches anywhere in the text."""
        return self._compiled.search(_encodable(text)) is not None

    def groups_in(self, text: str) -> list[str] | None:
        """The first match and its groups, or None. A group without a match is ""."""
        match = self._compiled.search(_encodable(text))
        return None if match is None else [match.group(), *(part or "" for part in match.groups())]


def _encodable(text: str) -> str:
    """The text with unencodable characters replaced by "?", because RE2 reads only UTF-8."""
    return text.encode("utf-8", "replace").decode()


def _reason(error: Exception) -> str:
    """Convert RE2's message "what: where" to Consul's form, with `where` in backticks."""
    first = error.args[0] if error.args else error
    text = first.decode("utf-8", "replace") if isinstance(first, bytes) else str(first)
    what, colon, where = text.partition(": ")
    what = {"missing )": "missing closing )", "missing ]": "missing closing ]"}.get(what, what)
    return f"{what}: `{where}`" if colon else what


@lru_cache(maxsize=(32 << 20) // MEMORY_MAX)
def compile_pattern(text: str) -> Pattern:
    """The compiled pattern, from a cache of 32 MiB at most. Raises `PatternError`."""
    return Pattern(text)
