"""Parses a file of values into its parts, and makes layers of them."""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from registry.errors import InvalidInput
from registry.features.appconfig.documents.dynaconf import MARK
from registry.features.appconfig.documents.parsing import Document, parse
from registry.features.appconfig.files.activation import (
    ALWAYS,
    Condition,
    conditions_of,
    groups_of,
    without_conditions,
)
from registry.features.appconfig.files.content import (
    DEFAULT,
    MANIFEST,
    Layer,
    digest_of,
    validate_name,
)
from registry.features.appconfig.files.paths import Place
from registry.values.quote import first_few

#: The marks of Spring's server, Jasypt and sops.
_ENCRYPTED: Final = re.compile(r"\s*(\{cipher\}|ENC\(|ENC\[)")
_UTF8_IN_VALUE: Final = re.compile(rb"(?m)^[ \t]*[^\s#!].*[\xc2-\xf4][\x80-\xbf]")
#: What dynaconf evaluates while it loads a file.
_COMPUTED: Final = re.compile(rb"dynaconf_include|(?<=[\"' =])@[a-z_]{3,20}(?=[\"' ])")
_NAMES_SHOWN_MAX: Final = 10


@dataclass(slots=True)
class Part:
    """A document or a section."""

    digest: str
    conditions: Sequence[Condition] = ALWAYS
    section: str = ""  # its profile
    is_on_top: bool = False  # it overrides the sections of profiles
    groups: dict[str, list[str]] = field(default_factory=dict)
    application: str = ""  # what it says in `spring.application.name`

    @property
    def profiles(self) -> list[str]:
        return [name for each in self.conditions for name in each.needs + each.unless]


class Parser:
    """Parses each file once, and collects the encoded documents and the warnings."""

    def __init__(self, files: Mapping[str, bytes], encoding: str = "") -> None:
        self._files, self._encoding = files, encoding
        self._parts: dict[str, list[Part]] = {}
        self.documents: dict[str, bytes] = {}
        self.warnings: list[str] = []

    def parts(self, place: Place) -> list[Part]:
        """Raises `InvalidInput` with the path."""
        if place.path not in self._parts:
            try:
                self._parts[place.path] = list(self._parse(place))
            except InvalidInput as error:
                raise InvalidInput(f"{place.path}: {error}") from error
        return self._parts[place.path]

    def _parse(self, place: Place) -> Iterator[Part]:
        data = self._as_utf8(place)
        # Listing all names takes longer than parsing, and few files have what we look for.
        is_plain = place.dialect != "spring" and not re.search(rb"cipher|ENC|spring", data)
        documents = parse(data, place.format, place.dialect)
        self.warnings += (f"{place.path}: {each}" for each in _unevaluated(place, data))
        # Elsewhere, as in the values of a chart, `spring.profiles` is an ordinary name.
        is_chosen = place.dialect == "spring" or (not place.dialect and len(documents) > 1)
        for document in documents:
            properties = {} if is_plain else document.properties()
            conditions = conditions_of(properties) if is_chosen else ALWAYS
            self.warnings += (f"{place.path}: {each}" for each in _warnings(properties, conditions))
            if place.has_sections:
                yield from self._sections(document, place)
            else:
                tree = document.tree if conditions == ALWAYS else without_conditions(document.tree)
                yield Part(
                    self._kept(Document(document.format, document.dialect, tree)),
                    conditions,
                    groups=groups_of(properties) if place.dialect == "spring" else {},
                    application=properties.get("spring.application.name", ""),
                )

    def _as_utf8(self, place: Place) -> bytes:
        data, encoding = self._files[place.path], self._encoding
        if data.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return data
        if not encoding and (place.format, place.dialect) == ("properties", "spring"):
            encoding = "iso-8859-1"
            if _UTF8_IN_VALUE.search(data):
                self.warnings.append(
                    f"{place.path} looks like UTF-8, but is read as ISO-8859-1, as Spring does. "
                    f"To change that, write `encoding: utf-8` into {MANIFEST}"
                )
        return data.decode(encoding).encode() if encoding == "iso-8859-1" else data

    def _sections(self, document: Document, place: Place) -> Iterator[Part]:
        dialect, sections = place.dialect, document.sections()
        if loose := document.tree.keys() - {*sections, MARK}:
            self.warnings.append(f"{place.path}: {min(loose)[:200]!r} is in no section: left out")
        # In Rails, `default` is only an anchor that other sections may include.
        common = {"shared"} if dialect == "rails" else {DEFAULT, "global"}
        for key, section in sections.items():
            name = key.lower() if dialect == "dynaconf" else key
            validate_name(name)
            if name in common:
                yield Part(self._kept(section), is_on_top=name == "global")
            else:
                yield Part(self._kept(section), [Condition(needs=(name,))], section=name)

    def _kept(self, document: Document) -> str:
        encoded = document.encode()
        digest = digest_of(encoded)
        self.documents[digest] = encoded
        return digest


def _unevaluated(place: Place, data: bytes) -> Iterator[str]:
    """What the usual reader of such a file would evaluate."""
    if place.dialect == "dynaconf" and (code := _COMPUTED.search(data)):
        yield f"{code[0].decode()} is served as it is"
    if place.format == "yaml" and re.search(rb"(?m)^[^#\n]*<%", data):
        yield "<% … %> is served as it is. If the application evaluates it, use `format: whole`"
    if place.format == "ini" and not place.has_sections and b"[DEFAULT]" in data:
        yield "[DEFAULT] is an ordinary section: the others do not inherit its values"


def _warnings(properties: Mapping[str, str], conditions: Sequence[Condition]) -> Iterator[str]:
    if names := [name for name, value in properties.items() if _ENCRYPTED.match(value)]:
        shown = first_few([repr(each[:200])[1:-1] for each in names], _NAMES_SHOWN_MAX)
        yield (
            f"the encrypted text of {shown} is served as it is. "
            "Unless the application decrypts it, use `release set -secret`"
        )
    if not conditions:
        yield "a document with on-cloud-platform is never served: use on-profile"
    imports = (text for name, text in properties.items() if name.startswith("spring.config.import"))
    if any(re.search(r"\.(ya?ml|properties)\b", each) for each in imports):
        yield "spring.config.import is passed on: the imported files are not merged"


def layers_of(place: Place, part: Part, groups: Mapping[str, Sequence[str]]) -> Iterator[Layer]:
    """One layer for each profile through which a reader can get this part."""
    for condition in part.conditions:
        needs = list(dict.fromkeys(filter(None, (place.profile, *place.needs, *condition.needs))))
        first = next((each for each in needs if each != DEFAULT), "")
        through = [first, *(group for group, members in groups.items() if first in members)]
        for profile in [""] if "" in through or DEFAULT in through else through:
            yield Layer(
                path=place.path,
                digest=part.digest,
                profile=profile,
                needs=tuple(each for each in needs if each != profile),
                unless=condition.unless,
                rank=place.rank + part.is_on_top,
                slot=place.profile or part.section,
            )
