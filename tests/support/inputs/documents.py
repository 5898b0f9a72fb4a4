"""Short ways to make the sources of a merge, and to look at its result."""

from typing import Any

from registry.features.appconfig.documents.merging import merge
from registry.features.appconfig.documents.parsing import parse
from registry.features.appconfig.documents.sources import Source, Style
from registry.features.appconfig.documents.values import Dialect, FileFormat
from registry.features.appconfig.documents.writing import write


def file(text: str, format: FileFormat = "yaml", dialect: Dialect = "", **fields: Any) -> Source:
    (document,) = parse(text.encode(), format, dialect)
    return Source(origin=f"file.{format}", document=document.encode(), **fields)


def override(name: str, value: str = "", **fields: Any) -> Source:
    return Source(origin="override", name=name, value=value, **fields)


def written(*sources: Source, format: str = "json", **style: bool) -> str:
    return write(merge(sources), Style(format, **style)).decode()
