"""Reads and writes the formats without types: Java properties, env files and INI."""

import configparser
import re
import shlex
from collections.abc import Iterator, Mapping
from typing import Any, Final, override

from registry.appconfig.documents.values import (
    BYTES_MAX,
    SERVE_WHOLE,
    TOO_MANY_BYTES,
    Dialect,
    Unwritable,
)
from registry.errors import InvalidInput
from registry.values.text.hazards import invisible_hint, line_at

_NEWLINE: Final = re.compile(r"\r\n|\r|\n")

# Java properties

_PROPERTY: Final = re.compile(r"((?:\\.|[^\\=: \t\f])*+)[ \t\f]*[=:]?[ \t\f]*(.*)", re.DOTALL)
_ITEM: Final = re.compile(r"[ \t\f]*+((?:\\.|[^\\,])*+),")
_ESCAPE: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|.)")
_CONTROLS: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_SHORT_ESCAPES: Final = {"\\": "\\\\"} | {it: f"\\{letter}" for letter, it in _CONTROLS.items()}
_NEEDS_ESCAPE: Final = re.compile(r"\\|[^\x20-\x7e]")
_ENDS_KEY: Final = re.compile("[ :=#!]")


def read_properties(text: str, dialect: Dialect) -> list[dict[str, str]]:
    """Parse a Java properties file into documents, which Spring separates with `#---`."""
    documents: list[dict[str, str]] = [{}]
    for number, line in _logical_lines(text):
        if line is None:
            documents.append({})
            continue
        match = _PROPERTY.fullmatch(line)
        assert match is not None
        if line == "=======":
            raise InvalidInput(f"remove this mark of a merge conflict (at line {number})")
        try:
            name, value = _unescaped(match[1]), _unescaped(match[2])
        except ValueError:
            raise InvalidInput(f"a \\u escape is malformed (at line {number})") from None
        if dialect == "spring" and name.endswith("[]"):
            for index, item in enumerate(_ITEM.findall(f"{match[2]},")):
                documents[-1][f"{name[:-2]}[{index}]"] = _unescaped(item)
        else:
            documents[-1][name] = value
    return documents


def _logical_lines(text: str) -> Iterator[tuple[int, str | None]]:
    """Join continued lines, and yield (line number, text). The text is None for a `#---` line."""
    parts: list[str] = []
    # The character that began the previous line, if that line was a comment. Spring does not treat
    # `#---` as a document separator next to a comment.
    comment = ""
    lines = [*_NEWLINE.split(text), ""]
    for number, whole in enumerate(lines, 1):
        line = whole.lstrip(" \t\f")
        if not parts and line[:1] in ("", "#", "!"):
            if whole.rstrip() not in ("#---", "!---"):
                comment = line[:1]
            elif line[0] not in (comment, lines[number][:1]):
                yield number, None
            continue
        comment = ""
        if not (len(line) - len(line.rstrip("\\"))) % 2:
            yield number, "".join([*parts, line])
            parts = []
        elif line != "\\":
            parts.append(line[:-1])


def _unescaped(text: str) -> str:
    def character(match: re.Match[str]) -> str:
        name = match[1]
        return chr(int(name[1:], 16)) if name[0] == "u" else _CONTROLS.get(name, name)

    if "\\" not in text:
        return text
    # The round trip through UTF-16 joins an escaped surrogate pair into one character.
    return _ESCAPE.sub(character, text).encode("utf-16", "surrogatepass").decode("utf-16")


def write_properties(properties: dict[str, str]) -> bytes:
    """Write properties in ASCII, which readers of both Latin-1 and UTF-8 understand."""
    lines = []
    for name, value in properties.items():
        key = _ENDS_KEY.sub(r"\\\g<0>", _NEEDS_ESCAPE.sub(_escaped, name))
        text = _NEEDS_ESCAPE.sub(_escaped, value)
        lines.append(f"{key}=\\{text}\n" if text.startswith(" ") else f"{key}={text}\n")
    return "".join(lines).encode("ascii")


def _escaped(match: re.Match[str]) -> str:
    units = match[0].encode("utf-16-be").hex(" ", 2).split()
    return _SHORT_ESCAPES.get(match[0]) or "".join(f"\\u{unit}" for unit in units)


# Env files

VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_ENV_LINE: Final = re.compile(
    r"""[ \t]*+ (?: (?:export[ \t]++)? (?P<name>[^=:\#\s]++(?::[^=:\#\s]++)*+) [ \t]*+
        (?: [=:] (?: (?P<joined>'[^']*+'(?:"'"'[^']*+')++ | '[^']*+'"" )
                   | [ \t]*+ '(?P<single>(?:\\.|[^\\'])*+)'
                   | [ \t]*+ "(?P<double>(?:\\.|[^\\"])*+)"
                   | (?![ \t]*+['"]) (?P<bare>[^\n]*+) ) )?
    )? [ \t]*+ (?:\#[^\n]*+)? \n""",
    re.VERBOSE | re.DOTALL,
)
_ENV_NAME: Final = re.compile(r"(?![-+/\\&|<>])[^`'\"]*")
_ASSIGNMENT: Final = r"(?:export[ \t]++)?[^=:#\s]++(?::[^=:#\s]++)*+[ \t]*+(?:=|:[ \t])"
#: A line that ends in a backslash, as a shell continues it: the backslash follows a separator, or
#: the next line is indented, or the value is no Windows path and the next line is no assignment.
#: `DIR=C:\data\` is an ordinary value.
_CONTINUED: Final = re.compile(
    r"[^\n]*[ \t,;&]\\\n[ \t]*+[^\s#]"
    r"|[^ \t][^\n]*\\\n[ \t]++[^\s#]"
    rf"|[^\n\\]*+(?<!:)\\\n[ \t]*+(?!{_ASSIGNMENT})[^\s#]"
)
#: A comment of another language, on its own line or after a quoted value.
_FOREIGN_COMMENT: Final = re.compile(r"""(?:[^\n]*['"])?[ \t]*+(?://|/\*|;|-- |REM )""")
#: What has a meaning between double quotes, for a shell or for one of the dotenv libraries.
_EXPANDS: Final = re.compile(r"""`|\$(?![\s.,:;/%&+)']|\Z)""")
_NEEDS_BACKSLASH: Final = re.compile(r""""|\\(?=[\\'"$abfnrtv\n]|\Z)""")
_UNESCAPED_BY_DOTENV: Final = re.compile(r"\\(\\|\Z)")
#: `${NAME}`, perhaps with one of Compose's operators and a word, in which braces nest twice.
_EXPANSION: Final = re.compile(
    r"(?<!\\)\$\{(\w++)(?:(:?)([-+?])((?:[^{}]|\{(?:[^{}]|\{[^{}]*+\})*+\})*+))?\}"
)
_ENV_CONTROLS: Final = _CONTROLS | {"a": "\a", "b": "\b", "v": "\v"}
#: Assignments that make a shell or the loader run code, whatever the quotes. For example, bash
#: evaluates the value of OPTIND as arithmetic, in which `a[$(command)]` runs the command.
_RUNS_CODE: Final = re.compile(
    r"(BASH_ENV|BASH_ALIASES|BASH_CMDS|PS[0-4]|PROMPT_COMMAND|IFS|LD_PRELOAD|LD_AUDIT)=.*"
    r"|(ENV|MAILPATH)=.*[$`].*"
    r"|(OPTIND|S?RANDOM|SECONDS|HISTCMD|LINENO|MAILCHECK|BASHPID|TMOUT)=.*[^0-9.-].*",
    re.DOTALL,
)


def read_env(text: str) -> dict[str, str]:
    """Parse a new env file as python-dotenv and Compose do. A name without a value is ignored."""
    for line in _env_lines(text):
        if reason := _unclear_reason(line):
            raise InvalidInput(f"{reason} (at line {line_at(line.string, line.start())})")
    return reread_env(text, {})


def _env_lines(text: str) -> Iterator[re.Match[str]]:
    text = _NEWLINE.sub("\n", text) + "\n"
    at = 0
    while at < len(text):
        if (match := _ENV_LINE.match(text, at)) is None:
            number = line_at(text, at)
            hint = invisible_hint(text, number) or _comment_hint(text, at)
            raise InvalidInput(f"expected NAME=value{hint} (at line {number})")
        yield match
        at = match.end()


def _comment_hint(text: str, line_start: int) -> str:
    return "; a comment begins with #" if _FOREIGN_COMMENT.match(text, line_start) else ""


def _unclear_reason(line: re.Match[str]) -> str:
    """Say why a line is probably a part of a longer value, or return ""."""
    advice = "put a value of several lines in double quotes"
    name, value = line["name"], line["bare"]
    if name is None:
        return ""
    has_value = line.lastgroup != "name"
    is_url = line.string.startswith("://", line.end("name"))
    if is_url or not (_ENV_NAME if has_value else VARIABLE).fullmatch(name):
        hint = invisible_hint(name, 1) or _comment_hint(line.string, line.start())
        return f"expected NAME=value{hint or f'; {advice}'}"
    if value and value.lstrip().startswith("`"):
        return "backticks mean something else to each reader; put the value in single quotes"
    if value and not re.search(r"\s#", value) and _CONTINUED.match(line.string, line.start()):
        return f"a backslash does not continue a line; write one line, or {advice}"
    return ""


def reread_env(text: str, given: Mapping[str, str]) -> dict[str, str]:
    """Parse an env file that has been accepted before.

    A reference to a name in `given` gets that value, in place of the file's.
    """
    found: dict[str, str] = {}
    size = 0
    for line in _env_lines(text):
        if (value := line["joined"]) is not None:
            value = value.removesuffix('""')[1:-1].replace("""'"'"'""", "'")
        elif (value := line["single"]) is not None:
            value = re.sub(r"\\([\\'])", r"\1", value)
        elif (value := line["double"]) is not None:
            value = re.sub(
                r"""\\([\\'"abfnrtv])""", lambda it: _ENV_CONTROLS.get(it[1], it[1]), value
            )
            value = _expanded(value, found, given)
        elif (value := line["bare"]) is not None:
            value = _expanded(re.split(r"\s#", value)[0].strip(), found, given)
        else:
            continue
        found[line["name"]] = value
        if (size := size + len(value)) > 2 * BYTES_MAX:
            raise InvalidInput(TOO_MANY_BYTES)
    return found


def _expanded(text: str, earlier: Mapping[str, str], given: Mapping[str, str]) -> str:
    """Fill in `${NAME}`, and Compose's `${NAME:-default}`, `${NAME:?error}` and `${NAME:+other}`.

    With the colon, an empty value is treated as unset. An unknown name without a default stays as
    it is written. Dotenv would look into the program's environment, which we cannot see, and empty
    text would hide that something is missing.
    """

    def replacement(match: re.Match[str]) -> str:
        name, colon, operator, word = match.groups()
        if operator != "-" and name not in earlier:
            return match[0]
        value = given.get(name, earlier.get(name))
        if value is None or (colon and not value):
            if operator == "-":
                return _expanded(word, earlier, given)
            return match[0] if operator == "?" else ""
        return _expanded(word, earlier, given) if operator == "+" else value

    if sum(len(replacement(each)) for each in _EXPANSION.finditer(text)) > BYTES_MAX:
        raise InvalidInput(f"a value expands to more than {BYTES_MAX >> 20} MiB")
    return _EXPANSION.sub(replacement, text)


def write_env(variables: dict[str, str]) -> bytes:
    """Lines of `NAME=value` that a POSIX shell can source without running anything.

    Each name must match `VARIABLE`.
    """
    for name, value in variables.items():
        assert VARIABLE.fullmatch(name)
        if _RUNS_CODE.fullmatch(f"{name}={value}"):
            raise Unwritable(f"{name} can make a shell run code: rename it, or read another format")
    return "".join(f"{name}={_quoted(value)}\n" for name, value in variables.items()).encode()


def _quoted(value: str) -> str:
    """Quote for a shell, in a form that Node.js and python-dotenv read alike if there is one."""
    if "'" not in value and not _UNESCAPED_BY_DOTENV.search(value):
        return shlex.quote(value)
    if not _EXPANDS.search(value):
        return '"' + _NEEDS_BACKSLASH.sub(r"\\\g<0>", value) + '"'
    # Several quoted parts tell `read_env` that a backslash is no escape here.
    return shlex.quote(value) + ("" if "'" in value else '""')


# INI

_HEADER: Final = re.compile(r"\s*+(\[++)([^\]]++)\]++\s*+([#;].*)?")


class _IniParser(configparser.RawConfigParser):
    # The standard pattern ends at the line's last `]`, even if that is in a comment.
    SECTCRE = re.compile(r"\[(?P<header>.+?(?=\]\s*+[;#])|.+)\]")

    @override
    def optionxform(self, optionstr: str) -> str:
        return optionstr


def read_ini(text: str) -> dict[str, Any]:
    """Parse an INI file. Keys may precede the first section, and [DEFAULT] is not special."""
    parser = _IniParser(default_section="\n")
    lines = _NEWLINE.split(text)
    if any(each and each[1] == "[[" for each in map(_HEADER.fullmatch, lines)):
        lines = list(_with_full_headers(lines))
    try:
        # A section for the names before the first header. No real section can have this name.
        parser.read_file(["[\r]", *lines])
    except configparser.ParsingError as error:
        raise _ini_error("expected name = value", error.errors[0][0]) from None
    except (configparser.DuplicateOptionError, configparser.DuplicateSectionError) as error:
        raise _ini_error("a name is repeated", error.lineno or 1) from None
    sections: dict[str, dict[str, Any]] = {it: dict(parser.items(it)) for it in parser.sections()}
    root = sections.pop("\r")
    for path, values in sections.items():
        parent, _, name = path.rpartition("\r")
        if sections.get(parent, root).setdefault(name, values) is not values:
            raise InvalidInput(f"a section has the name of a value. {SERVE_WHOLE}")
    return root


def _with_full_headers(lines: list[str]) -> Iterator[str]:
    """Rewrite ConfigObj's nested sections (`[[b]]` within `[a]`) for `configparser`."""
    path: list[str] = []
    for line in lines:
        if header := _HEADER.fullmatch(line):
            path[len(header[1]) - 1 :] = [header[2].strip()]
        yield "[" + "\r".join(path) + "]" if header else line.lstrip()


def _ini_error(reason: str, line: int) -> InvalidInput:
    return InvalidInput(f"{reason} (at line {line - 1}). {SERVE_WHOLE}")
