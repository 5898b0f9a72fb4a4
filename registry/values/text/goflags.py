"""Parses command-line flags like Go programs do, and creates help texts from the same table.

`-flag=value`, `-flag value`, `--flag=value` and `--flag value` are equivalent. A boolean flag takes
a value only after `=`. Flags end at the first other argument, or after `--`. If a flag is repeated,
its last value counts; a repeatable flag keeps all values.

This module imports only modules that the interpreter has loaded anyway, because every command loads
it.
"""

import textwrap
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from registry.errors import ConfigError
from registry.spelling import closest_name, did_you_mean

#: The values that Go's `strconv.ParseBool` accepts.
BOOLEANS = {
    **dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True),
    **dict.fromkeys(("0", "f", "F", "false", "FALSE", "False"), False),
}


class FlagError(ConfigError):
    """Invalid arguments; the message begins like the line that Go prints."""


class UnknownFlag(FlagError):
    """The command has no such flag. `suggestion` is the flag that was probably meant, or ""."""

    def __init__(self, flag: str, suggestion: str) -> None:
        super().__init__(f"flag provided but not defined: {flag}{did_you_mean(suggestion)}")


class MisplacedFlag(FlagError):
    """A flag follows an argument. The message omits the flag's value, which may be a secret."""

    def __init__(self, flag: Flag) -> None:
        super().__init__(f"-{flag.name} must come before the arguments")
        self.flag = flag


class HelpWanted(Exception):
    """`-h` or `-help` was given."""


def boolean(value: str) -> bool:
    if value not in BOOLEANS:
        raise ValueError("use true or false")
    return BOOLEANS[value]


def integer(value: str) -> int:
    """A signed 64-bit number, in the syntax of `_whole`. Raises `ValueError`."""
    number = _whole(value)
    if not -(1 << 63) <= number < 1 << 63:
        raise ValueError("value out of range")
    return number


def unsigned(value: str) -> int:
    """An unsigned 64-bit number, in the syntax of `_whole`. Raises `ValueError`."""
    if value.startswith(("+", "-")):
        raise ValueError("use a whole number without a sign")
    number = _whole(value)
    if number >= 1 << 64:
        raise ValueError("value out of range")
    return number


def pair(value: str) -> tuple[str, str]:
    """Split `key=value`; both parts may be empty. Raises `ValueError` without a `=`."""
    name, equals, rest = value.partition("=")
    if not equals:
        raise ValueError(f'Missing "=" value in argument: {value}')
    return name, rest


def _whole(value: str) -> int:
    """Parse a number: decimal, with a base prefix (0x, 0o, 0b), or octal with a leading zero."""
    digits = value.lstrip("+-")
    octal = len(digits) > 1 and digits.startswith("0") and digits[1:].isdigit()
    try:
        number = int(value, 8 if octal else 0)
    except ValueError:
        raise ValueError("use a whole number") from None
    if value != value.strip():
        raise ValueError("use a whole number")
    return number


class Flag(NamedTuple):
    """One flag of a command.

    `convert` converts the text to the flag's value, and raises `ValueError` with a short reason.
    With `boolean` as `convert`, the flag is a switch. `metavar` represents the value in the help
    text. Flags with the same `into` share one list of values, which keeps the order between them.
    With `once`, a second use is an error and does not replace the first. With `needs_value`, an
    empty value is an error. `strict` sets both, unless the flag is `lenient`: it selects nothing,
    but describes a change or says how to make it.
    """

    name: str
    help: str = ""
    convert: Callable[[str], Any] = str
    default: Any = None
    repeat: bool = False
    metavar: str = "value"
    into: str = ""
    once: bool = False
    needs_value: bool = False
    lenient: bool = False

    @property
    def place(self) -> str:
        """The key under which `ParsedFlags` stores this flag's value."""
        return self.into or self.name

    @property
    def is_switch(self) -> bool:
        return self.convert is boolean

    def strict(self) -> Flag:
        """Return a flag that must have a value, and may be repeated only if every value counts."""
        if self.lenient or self.is_switch:
            return self
        return self._replace(once=not self.repeat, needs_value=True)


def switch(name: str, about: str, *, default: bool = False) -> Flag:
    return Flag(name, about, boolean, default)


def pairs_flag(name: str, about: str, *, metavar: str = "key=value") -> Flag:
    return Flag(name, about, pair, repeat=True, metavar=metavar)


class ParsedFlags:
    """Values by flag name, for every flag of the table. Unset flags have their default, or `[]`."""

    __slots__ = ("arguments", "given", "trailing", "values")

    def __init__(
        self, values: dict[str, Any], given: frozenset[str], leading: list[str], trailing: list[str]
    ) -> None:
        self.values = values
        self.given = given
        self.arguments = leading + trailing
        #: The arguments after the end of the flags. With `anywhere`, only `--` ends the flags.
        self.trailing = trailing

    def __getitem__(self, name: str) -> Any:
        return self.values[name]


def parse_flags(
    flags: Iterable[Flag], arguments: Sequence[str], *, anywhere: bool = False, strict: bool = False
) -> ParsedFlags:
    """Parse the flags at the start of `arguments`; the remaining arguments are in `.arguments`.

    With `anywhere`, flags may also follow other arguments, up to a `--`. With `strict`, a known
    flag in that place is a `MisplacedFlag`. Raises `FlagError`. Raises `HelpWanted` for -h, -help
    and --help, unless the table has such a flag.
    """
    table = {flag.name: flag for flag in flags}
    values: dict[str, Any] = {
        flag.place: [] if flag.repeat else flag.default for flag in table.values()
    }
    given = set()
    passed: list[str] = []
    rest = list(arguments)
    while rest:
        if not rest[0].startswith("-") or rest[0] == "-":
            if not anywhere:
                if strict:
                    # A last `--` protects nothing, so it is an argument itself.
                    end = rest.index("--") if "--" in rest[:-1] else len(rest)
                    validate_no_flags(table.values(), rest[:end])
                    del rest[end : end + 1]
                break
            passed.append(rest.pop(0))
            continue
        word = rest.pop(0)
        if word == "--":
            break
        name, has_value, value = word[2 if word.startswith("--") else 1 :].partition("=")
        if not name or name.startswith("-"):
            raise FlagError(f"bad flag syntax: {word}")
        flag = table.get(name)
        if flag is None:
            if name in ("h", "help"):
                raise HelpWanted
            raise UnknownFlag(f"-{name}", closest_name(name, (f"-{each}" for each in table)))
        if flag.once and name in given:
            raise FlagError(f"flag can be given only once: -{name}")
        if not has_value:
            if flag.is_switch:
                value = "true"
            elif rest:
                value = rest.pop(0)
            else:
                raise FlagError(f"flag needs an argument: -{name}")
        if flag.needs_value and not value.strip():
            raise FlagError(f"The value of -{name} is empty")
        converted = _convert(flag, value)
        if flag.repeat:
            values[flag.place].append(converted)
        else:
            values[flag.place] = converted
        given.add(name)
    return ParsedFlags(values, frozenset(given), passed, rest)


def validate_no_flags(flags: Iterable[Flag], arguments: Iterable[str]) -> None:
    """Raise `MisplacedFlag` if an argument is one of `flags`, with or without a value."""
    spellings = {dashes + flag.name: flag for flag in flags for dashes in ("-", "--")}
    for word in arguments:
        if flag := spellings.get(word.partition("=")[0]):
            raise MisplacedFlag(flag)


def _convert(flag: Flag, value: str) -> Any:
    try:
        return flag.convert(value)
    except ValueError as error:
        what = (
            f'invalid boolean value "{value}" for'
            if flag.is_switch
            else f'invalid value "{value}" for flag'
        )
        raise FlagError(f"{what} -{flag.name}: {error}") from None


def flag_help(flags: Iterable[Flag]) -> str:
    """The flags with their descriptions for a help text, sorted by name."""
    parts = []
    for flag in sorted(flags, key=lambda flag: flag.name):
        parts.append(f"  -{flag.name}" + ("" if flag.is_switch else f"=<{flag.metavar}>"))
        parts.extend(
            textwrap.wrap(flag.help, 74, initial_indent=" " * 5, subsequent_indent=" " * 5)
        )
        parts.append("")
    return "\n".join(parts).rstrip()


def help_text(usage: str, groups: Iterable[tuple[str, Iterable[Flag]]], about: str = "") -> str:
    """A complete help text: usage line, description, then each group of flags with its title."""
    parts = [f"Usage: {usage}"]
    if about:
        parts.append(textwrap.indent(about.strip(), "  "))
    parts.extend(f"{title}\n\n{flag_help(flags)}" for title, flags in groups)
    return "\n\n".join(parts)
