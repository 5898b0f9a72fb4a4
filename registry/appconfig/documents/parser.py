"""Reads a file into documents, the parsed form that a release stores."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final

import msgspec

from registry.appconfig.documents import dynaconf
from registry.appconfig.documents.json_format import read_json_file
from registry.appconfig.documents.line_formats import (
    read_env,
    read_ini,
    read_properties,
    reread_env,
)
from registry.appconfig.documents.names import name_of, scalars_of
from registry.appconfig.documents.toml_format import read_toml
from registry.appconfig.documents.values import (
    BYTES_MAX,
    DEPTH_MAX,
    SERVE_WHOLE,
    TOO_MANY_BYTES,
    TOO_MANY_VALUES,
    VALUES_MAX,
    Dialect,
    FileFormat,
    bare,
    pack,
    unpack,
)
from registry.appconfig.documents.yaml_format import read_yaml
from registry.errors import InvalidInput, InvalidText
from registry.values.text.file_text import file_text
from registry.values.text.hazards import validate_intact, validate_names

#: A dialect decides how YAML's scalars are read, and how layers are merged (`layers.py`).
DIALECTS: Final = ("", "spring", "dotnet", "helm", "dynaconf", "rails", "yaml-1.1")

_READERS: Final[dict[FileFormat, Callable[[str, Dialect], list[Any]]]] = {
    "yaml": read_yaml,
    "json": lambda text, dialect: [read_json_file(text, dialect)],
    "toml": lambda text, _: [read_toml(text)],
    "properties": read_properties,
    "env": lambda text, _: [read_env(text)],
    "ini": lambda text, _: [read_ini(text)],
}
FORMATS: Final = tuple(_READERS)
_SUFFIXES: Final[dict[str, FileFormat]] = {
    **{each: each for each in FORMATS},
    "yml": "yaml",
    "jsonc": "json",
}


class Document(msgspec.Struct, frozen=True):
    """One document of a file. Dotted names in `tree` are kept as written, not nested."""

    format: FileFormat
    dialect: Dialect
    tree: dict[str, Any]
    number: int | None = None  # its position, if the file has several documents

    def encode(self) -> bytes:
        number = [] if self.number is None else [self.number]
        return pack([self.format, self.dialect, self.tree, *number])

    @classmethod
    def decode(cls, data: bytes) -> Document:
        return cls(*unpack(data))

    def properties(self) -> dict[str, str]:
        """Flatten the document into properties, such as `{"db.hosts[0]": "a"}`."""
        return {name_of(path): text for path, text in scalars_of((), self.tree)}

    def sections(self) -> dict[str, Document]:
        """Return each top-level mapping as a document of its own, by key. Null counts as empty."""
        is_marked = self.dialect == "dynaconf" and dynaconf.MARK in self.tree
        mark = {dynaconf.MARK: self.tree[dynaconf.MARK]} if is_marked else {}
        return {
            str(name): Document(self.format, self.dialect, mark | (value or {}))
            for name, value in self.tree.items()
            if value is None or isinstance(value, dict)
        }


def format_of(path: str) -> FileFormat | None:
    """The format of a file by its name, or None if it is no configuration."""
    name = path.rpartition("/")[2].lower()
    _, dot, suffix = name.rpartition(".")
    return _SUFFIXES.get(suffix if dot else "", "env" if name.startswith(".env.") else None)


def parse(
    data: bytes, format: FileFormat, dialect: Dialect = "", encoding: str = "utf-8"
) -> list[Document]:
    """Parse a new file into its non-empty documents, or one empty document if there are none.

    Raises `InvalidInput`, also if the file's meaning is unclear.
    """
    with reading():
        text = file_text(data, encoding)
        validate_intact(text)
        if text.count("\n") > VALUES_MAX:
            raise InvalidInput(TOO_MANY_VALUES)
        trees = _READERS[format](text, dialect)
        validate_value(*trees)
        _validate_names(data, text, trees)
    if not all(each is None or isinstance(bare(each), dict) for each in trees):
        is_typo = format == "yaml" and any(isinstance(it, str) and ":" in it for it in trees)
        advice = ": write `name: value`, with a space after the colon" if is_typo else ""
        raise InvalidInput(f"it is not a mapping of names to values{advice}. {SERVE_WHOLE}")
    return [Document(format, dialect, each) for each in [*filter(None, map(bare, trees))] or [{}]]


def built_from(data: bytes, values: Mapping[str, str]) -> list[str]:
    """Return the names of an env file that would have another value if it had these `values`."""
    text = file_text(data, errors="replace")  # the manifest may allow ISO-8859-1
    old, new = reread_env(text, {}), reread_env(text, values)
    return [name for name in old if old[name] != new[name]]


@contextmanager
def reading() -> Iterator[None]:
    """Turn the errors that any of the parsers can raise into `InvalidInput`."""
    try:
        yield
    except InvalidInput:
        raise
    except InvalidText as error:
        raise InvalidInput(str(error)) from None
    except UnicodeError:
        raise InvalidInput(r"it is not UTF-8 text: a \u escape is half of a pair") from None
    except RecursionError:
        raise InvalidInput(f"it is nested deeper than {DEPTH_MAX}") from None
    except ValueError:  # `int` raises it for a huge number
        raise InvalidInput("a number has too many digits: put it in quotes") from None


def validate_value(*values: Any) -> None:
    """Raise if the values are too large, too deeply nested or cannot be encoded.

    Call it inside `with reading()`, which turns these errors into `InvalidInput`.
    """
    count = 0
    for depth, level in enumerate(_levels(values)):
        if depth > DEPTH_MAX:
            raise InvalidInput(f"it is nested deeper than {DEPTH_MAX}")
        if (count := count + len(level)) > VALUES_MAX:
            raise InvalidInput(TOO_MANY_VALUES)
    if len(pack(values)) > BYTES_MAX:
        raise InvalidInput(TOO_MANY_BYTES)


def _levels(values: Iterable[Any]) -> Iterator[list[Any]]:
    """Yield the values, then the values inside them, and so on."""
    while level := list(map(bare, values)):
        yield level
        nested = (each for each in level if isinstance(each, (dict, list)))
        values = (it for each in nested for it in (each.values() if type(each) is dict else each))


def _validate_names(data: bytes, text: str, trees: list[Any]) -> None:
    names = (name for level in _levels(trees) for it in level if type(it) is dict for name in it)
    if len(text) == len(data):
        # Spring reads UTF-8 as ISO-8859-1. What counts is what the author sees.
        with suppress(InvalidText):
            text = file_text(data)
            names = (it.encode("iso-8859-1", "replace").decode(errors="replace") for it in names)
    validate_names(text, names)
