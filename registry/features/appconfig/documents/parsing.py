"""Reads a file into documents, the parsed form that a release stores."""

import codecs
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import msgspec

from registry.errors import InvalidInput
from registry.features.appconfig.documents import dynaconf
from registry.features.appconfig.documents.json_format import read_json
from registry.features.appconfig.documents.line_formats import read_env, read_ini, read_properties
from registry.features.appconfig.documents.names import name_of, scalars_of
from registry.features.appconfig.documents.toml_format import read_toml
from registry.features.appconfig.documents.values import (
    BYTES_MAX,
    DEPTH_MAX,
    SERVE_WHOLE,
    Dialect,
    FileFormat,
    bare,
    pack,
    unpack,
)
from registry.features.appconfig.documents.yaml_format import read_yaml

#: A dialect decides how YAML's scalars are read, and how layers are merged (`layering.py`).
DIALECTS: Final = ("", "spring", "dotnet", "helm", "dynaconf", "rails", "yaml-1.1")

_READERS: Final[dict[FileFormat, Callable[[str, Dialect], list[Any]]]] = {
    "yaml": read_yaml,
    "json": lambda text, _: [read_json(text)],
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


def parse(data: bytes, format: FileFormat, dialect: Dialect = "") -> list[Document]:
    """Parse a file into its non-empty documents, or one empty document if there are none.

    Raises `InvalidInput`.
    """
    with reading():
        trees = _READERS[format](_decoded(data, format), dialect)
        validate_value(*trees)
    if not all(each is None or isinstance(bare(each), dict) for each in trees):
        is_typo = format == "yaml" and any(isinstance(it, str) and ":" in it for it in trees)
        advice = ": write `name: value`, with a space after the colon" if is_typo else ""
        raise InvalidInput(f"it is not a mapping of names to values{advice}. {SERVE_WHOLE}")
    return [Document(format, dialect, each) for each in [*filter(None, map(bare, trees))] or [{}]]


def built_from(data: bytes, values: Mapping[str, str]) -> list[str]:
    """Return the names of an env file that would have another value if it had these `values`."""
    text = _decoded(data, "properties")  # the manifest may allow ISO-8859-1
    old, new = read_env(text), read_env(text, values)
    return [name for name in old if old[name] != new[name]]


@contextmanager
def reading() -> Iterator[None]:
    """Turn the errors that any of the parsers can raise into `InvalidInput`."""
    try:
        yield
    except InvalidInput:
        raise
    except UnicodeError:
        raise InvalidInput("it is not UTF-8 text") from None
    except RecursionError:
        raise InvalidInput(f"it is nested deeper than {DEPTH_MAX}") from None
    except ValueError:  # `int` raises it for a huge number
        raise InvalidInput("a number has too many digits: put it in quotes") from None


def validate_value(*values: Any) -> None:
    """Raise if the values are too large, too deeply nested or cannot be encoded.

    Call it inside `with reading()`, which turns these errors into `InvalidInput`.
    """
    if len(pack(values)) > BYTES_MAX:
        raise InvalidInput(f"its values take more than {BYTES_MAX >> 20} MiB")
    level = list(values)
    for _ in range(DEPTH_MAX + 1):
        nested = (each for each in map(bare, level) if isinstance(each, (dict, list)))
        level = [it for each in nested for it in (each.values() if type(each) is dict else each)]
        if not level:
            return
    raise InvalidInput(f"it is nested deeper than {DEPTH_MAX}")


def _decoded(data: bytes, format: FileFormat) -> str:
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        if format != "properties":
            raise
        return data.decode("latin-1")
