"""Regular expressions from requests (RE2): their limits, and a cache of compiled patterns.

Every pattern of a caller passes through `Pattern`. A backtracking engine could block the server for
a very long time. RE2 reads each byte of the text once, but that alone does not make it cheap:

- Compiling writes out each repetition and each Unicode class, before RE2 applies its own limit.
  The time is quadratic in a run of optional parts: `a{0,1000}` 20 times takes seconds.
- For each byte of the text, matching may visit each instruction, and copy the position of each
  group there.

Neither can be interrupted, so `Pattern` estimates both costs first, and raises `TooLarge`.
"""

import re
from functools import cached_property, lru_cache
from typing import Any

from registry.errors import StorageError, TooLarge
from registry.values.sizes import limits

#: Longer patterns are rejected before they are compiled.
LENGTH_MAX = limits.PATTERN.maximum

#: The most bytes that one compiled program and its cached states may use.
MEMORY_MAX = 1 << 20

#: Copying the positions of this many groups takes as long as visiting one instruction.
_GROUPS_PER_STEP = 4

_ESCAPE = r"\\x (?: \{ \w* \} | .. ) | \\[0-7]{1,3} | \\."
_NAMED_CLASS = r"\\[dDsSwW] | \\[pP] (?: \{ \^? \w* \} | . )"
_RANGE_END = rf"(?: - (?: {_ESCAPE} | [^]] ) )?"

#: The parts of a pattern. A class must end exactly where it does for RE2, or it could hide a
#: repetition. A repetition after `flags` repeats the part before them.
_PART = re.compile(
    rf"""(?P<flags> \(\?[a-zA-Z-]*\) | \\Q\\E )
      | (?P<quoted> \\Q .*? (?: \\E | \Z ) )
      | \{{ (?P<least> [0-9]{{1,3}} | 1000 ) (?: , (?P<most> [0-9]{{1,3}} | 1000 )? )? \}}
      | \[ \^? (?: \] {_RANGE_END} )?
        (?: \[:\^?[a-z]+:\] | {_NAMED_CLASS} | (?: {_ESCAPE} | [^]] ) {_RANGE_END} )* \]?
      | {_NAMED_CLASS} | {_ESCAPE} | .""",
    re.VERBOSE | re.DOTALL,
)


class PatternError(ValueError):
    """The pattern is invalid or not supported."""


class PatternTooLarge(PatternError, TooLarge):
    """Compiling the pattern, or matching it with a text, would exceed a limit."""

    def __init__(self, reason: str, *, prefix: str = "") -> None:
        self.reason = reason
        super().__init__(prefix + reason)


def _library() -> Any:
    """Import RE2 on first use, because the import takes 3 ms and up to 2.6 MiB."""
    try:
        import re2
    except (ImportError, OSError) as error:
        # `StorageError` stops the server. Inside `apply`, an ordinary error would refuse the
        # command on this server only, and the replicas would diverge.
        raise StorageError(f"cannot load the package google-re2: {error}") from error
    return re2


def written_out_length(pattern: str) -> int:
    """Return a pattern's length with its repetitions written out: `a{2,4}` counts as `aaa?a?`.

    A class or an escape counts as one character.
    """
    length = 0
    last = 0  # the length of the part that a repetition would repeat
    starts: list[int] = []  # the length before each open group
    for part in _PART.finditer(pattern):
        if part["flags"]:
            continue
        if part["least"]:
            least = int(part["least"])
            optional = max(int(part["most"] or 0) - least, 0)
            added = max(last * least + (last + 1) * optional - last, 0)
            last += added
        elif part[0] in "*+?":
            added = 1
            last += added
        elif part[0] == ")" and starts:
            added = 1
            last = length + added - starts.pop()
        else:
            starts += [length] if part[0] == "(" else []
            added = len(part["quoted"] or ".")
            last = 1
        length += added
    return length


def count_classes(pattern: str) -> int:
    """Count a pattern's Unicode classes."""
    return pattern.count(r"\p") + pattern.count(r"\P")


def _validate(limit: limits.Limit, size: int, remark: str = "") -> None:
    if size > limit.maximum:
        raise PatternTooLarge(limit.excess() + remark, prefix="Too large: ")


def _compile(text: str, *, captures: bool) -> Any:
    re2 = _library()
    options = re2.Options()
    options.max_mem = MEMORY_MAX
    options.log_errors = False  # the caller reports errors
    options.never_capture = not captures  # RE2 captures named groups in any case
    try:
        program = re2.compile(text, options)
    except (re2.error, UnicodeEncodeError) as error:
        reason = _reason(error)
        kind = PatternTooLarge if reason.startswith("pattern too large") else PatternError
        raise kind(reason) from error
    finally:
        re2.purge()  # RE2's own cache would keep 128 patterns of any size
    _validate(limits.PATTERN_GROUPS, program.groups, "; `(?:…)` does not capture")
    return program


def _steps_per_byte(program: Any) -> int:
    return int(program.programsize * (1 + program.groups // _GROUPS_PER_STEP))


class Pattern:
    """A compiled pattern.

    Raises `PatternError` if the text is invalid. It and its methods raise `PatternTooLarge`
    instead of exceeding a limit.
    """

    def __init__(self, text: str) -> None:
        _validate(limits.PATTERN, len(text))
        _validate(limits.PATTERN, written_out_length(text), ", where `a{3}` counts as `aaa`")
        _validate(limits.PATTERN_CLASSES, count_classes(text))
        self._text = text
        self._program = _compile(text, captures=False)
        self.instructions: int = self._program.programsize
        #: The most steps that `found_in` takes for each byte of a text. A step takes about 20 ns.
        self.steps_per_byte = _steps_per_byte(self._program)

    def found_in(self, text: str, limit: limits.Limit = limits.MATCH) -> bool:
        """Whether the pattern matches anywhere in the text.

        Only a thread may raise the `limit`: RE2 releases the interpreter while it searches.
        """
        return _search(self._program, self.steps_per_byte, text, limit) is not None

    def groups_in(self, text: str) -> list[str] | None:
        """The first match and its groups, or None. A group without a match is ""."""
        match = _search(self._capturing, _steps_per_byte(self._capturing), text, limits.MATCH)
        return None if match is None else [match.group(), *(part or "" for part in match.groups())]

    @cached_property
    def _capturing(self) -> Any:
        return _compile(self._text, captures=True)


def _search(program: Any, steps_per_byte: int, text: str, limit: limits.Limit) -> Any:
    """Return RE2's first match or None. Unencodable characters count as "?": RE2 reads UTF-8."""
    raw = text.encode("utf-8", "replace")
    if steps_per_byte * len(raw) > limit.maximum:
        raise PatternTooLarge(
            f"Too large: this regular expression can search {limit.maximum // steps_per_byte} "
            f"bytes, but a text has {len(raw)}; use a simpler expression"
        )
    return program.search(raw.decode())


def _reason(error: Exception) -> str:
    """Convert RE2's message "what: where" to Consul's form, with `where` in backticks."""
    first = error.args[0] if error.args else error
    text = first.decode("utf-8", "replace") if isinstance(first, bytes) else str(first)
    what, colon, where = text.partition(": ")
    what = {"missing )": "missing closing )", "missing ]": "missing closing ]"}.get(what, what)
    return f"{what}: `{where}`" if colon else what


@lru_cache(maxsize=32)
def compile_pattern(text: str) -> Pattern:
    """The compiled pattern, from a cache. Raises `PatternError`."""
    return Pattern(text)
