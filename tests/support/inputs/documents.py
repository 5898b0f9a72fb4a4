"""Short ways to make the sources of a merge, and to look at its result."""

from typing import Any

from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.parser import parse
from registry.appconfig.documents.sources import Source, Style
from registry.appconfig.documents.values import Dialect, FileFormat
from registry.appconfig.documents.writer import write


def file(text: str, format: FileFormat = "yaml", dialect: Dialect = "", **fields: Any) -> Source:
    (document,) = parse(text.encode(), format, dialect)
    return Source(origin=f"file.{format}", document=document.encode(), **fields)


def override(name: str, value: str = "", **fields: Any) -> Source:
    return Source(origin="override", name=name, value=value, **fields)


def written(*sources: Source, format: str = "json", **style: bool) -> str:
    return write(merge(sources), Style(format, **style)).decode()
