"""The inputs of a merge, and the styles of its output. This module imports no parser."""

import re
from typing import Annotated, Final

import msgspec

from registry.values.fields.levels import Since

#: The media type of each output format.
MEDIA: Final = {
    "json": "application/json",
    "yaml": "application/yaml",
    "toml": "application/toml",
    "properties": "text/plain; charset=utf-8",
    "env": "text/plain; charset=utf-8",
}
#: What may stand between the levels in a variable's name.
SEPARATOR: Final = re.compile("_{1,4}")
#: Matches the setting with which a Spring document restricts itself to some profiles.
ON_PROFILE: Final = re.compile(
    r"spring\.config\.activate\.on[-_]?profile(?:\[\d+\])?", re.IGNORECASE
)


class Source(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One input of a merge: a document, or the assignment of an override or a secret."""

    origin: str  # shown to users: the file's path, or a description of the override
    document: bytes = b""  # the encoded `Document`
    profile: str = ""  # the profile of the document's file or section
    position: int = 0  # the position of that profile among the active profiles, from 1
    name: str = ""
    value: str = ""  # the assigned value as JSON; empty for a masked secret
    secret: str = ""  # identifies the version of a secret
    #: Whether `document` is instead a JSON Schema, whose required values the result must have.
    is_schema: Annotated[bool, Since(8)] = False
    #: Whether no release has checked the result against that schema, so that the read has to.
    is_unchecked: Annotated[bool, Since(8)] = False


class Style(msgspec.Struct, frozen=True):
    """How a configuration is written."""

    format: str = "json"
    is_flat: bool = False
    has_origins: bool = False
    expands: bool = False  # whether references such as `${name}` are filled in
    skips_nulls: bool = False  # whether null sets no environment variable, instead of an empty one
    subtree: str = ""  # the name of the only mapping to write, such as "db"
    separator: str = ""  # between the levels in a variable's name; "" for the dialect's own
