"""Parses a configuration file into its parts: its documents or sections."""

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from registry.appconfig.documents.dynaconf import MARK
from registry.appconfig.documents.json_format import read_json_file
from registry.appconfig.documents.parser import Document, parse, reading
from registry.appconfig.documents.values import COST_OF_WHOLE
from registry.appconfig.files.listed_applications import Listed
from registry.appconfig.files.manifest import Manifest
from registry.appconfig.files.paths import Place, stem_of
from registry.appconfig.files.profile_conditions import (
    ALWAYS,
    Condition,
    conditions_of,
    groups_of,
    without_conditions,
)
from registry.appconfig.files.profile_selection import (
    DEFAULT,
    MANIFEST,
    SPRING_SUFFIXES,
    digest_of,
    is_name,
    validate_name,
)
from registry.appconfig.files.spring_layout import format_of
from registry.appconfig.files.tree import Part
from registry.errors import InvalidInput
from registry.values.text.file_text import file_text
from registry.values.text.hazards import line_at, validate_intact_bytes
from registry.values.text.quote import first_few

#: How an encrypted value starts (for Jasypt, sops and Spring's server), and the warning about it.
#: The keys for `{cipher}` are on the agents that applications read from, which a plan cannot see.
_ENCRYPTED: Final = {
    ("ENC(", "ENC["): (
        "is served as it is. Unless the application decrypts it, use `release set -secret`"
    ),
    ("{cipher}",): (
        "needs this repository's key in the setting `spring-config.keys` of the agents. Without "
        "it, Spring falls back to the value in its jar. Set the key, or use `release set -secret`"
    ),
}
_UTF8_IN_VALUE: Final = re.compile(r"(?ma)^[ \t]*[^\s#!].*[\xc2-\xf4][\x80-\xbf]")
#: Matches the expressions that dynaconf evaluates while it loads a file.
_COMPUTED: Final = re.compile(r"dynaconf_include|(?<=[\"' =])@[a-z_]{3,20}(?=[\"' ])")
_IMPORT: Final = re.compile(r"spring\.config\.import(\[\d+\])?")
_UNEXPANDED: Final = re.compile(r"\$\{\w++[^{}\n]*+\}?")
_WITHOUT_BRACES: Final = re.compile(r"\$[A-Za-z_]\w*")
_INI_NAME: Final = r"(?m)^[ \t]*+([^\s;#\[=:][^=:\n]*+)[=:]"
#: Values that INI parsers read in different ways, and the warning about them.
_DISPUTED_IN_INI: Final = {
    re.compile(_INI_NAME + r".*?[ \t][;#]"): (
        "the text after ; or # is served as a part of the value of {}. "
        "If it is a comment, move it to a line of its own"
    ),
    re.compile(_INI_NAME + r"""[ \t]*+(["']).*\2[ \t\r]*+$"""): (
        "the quotes are served as a part of the value of {}. If you do not mean that, remove them"
    ),
}
#: The formats whose standards demand Unicode, so that the manifest's `encoding` does not apply.
_ALWAYS_UNICODE: Final = ("yaml", "json", "toml")
_NAMES_SHOWN_MAX: Final = 10


class ParsedFile(NamedTuple):
    """What a file's content has resulted in."""

    content: bytes
    parts: tuple[Part, ...]
    warnings: list[str]
    documents: dict[str, bytes]


class Parser:
    """Parses each file once, and collects the encoded documents and the warnings.

    It reuses and updates the entries of `cache`, which must come from the same manifest. In
    Spring's dialect they must come from the same paths too, which decide what a file imports.
    """

    def __init__(
        self,
        files: Mapping[str, bytes],
        manifest: Manifest,
        unreadable: Mapping[str, str],
        cache: dict[Place, ParsedFile],
    ) -> None:
        self._cache = cache
        self.unreadable = unreadable  # path -> why the client could not send the file
        self._files = files
        self._encoding = manifest.encoding
        self._listed = Listed(manifest)
        self.parsed: dict[str, tuple[Part, ...]] = {}  # path -> the file's documents or sections
        self.errors: dict[str, str] = {}  # path -> why the file cannot be parsed
        self.documents: dict[str, bytes] = {}
        self.warnings: list[str] = []

    def read(self, place: Place) -> None:
        """Parse a file, and the files that it imports."""
        waiting = [place]
        while waiting:
            path = (place := waiting.pop()).path
            if path in self.parsed or path in self.errors:
                continue
            if path in self.unreadable:
                self.errors[path] = self.unreadable[path]
                continue
            try:
                self.parsed[path] = self._parts(place)
            except InvalidInput as error:
                self.errors[path] = f"{path}: {error}"
                continue
            imported = (each for part in self.parsed[path] for each, _ in part.imports)
            waiting += (Place(path=it, format=format_of(it), dialect="spring") for it in imported)

    def unparsed_error(self, place: Place) -> str:
        """Return why a schema or a whole file cannot be released, or ""."""
        data = self._files[place.path]
        try:
            with reading():
                validate_intact_bytes(data)
                if place.role == "schema":
                    read_json_file(file_text(data))
        except InvalidInput as error:
            # Spring's layout serves every file that lies around, also to unrelated applications.
            if place.role == "schema" or place.dialect != "spring":
                return f"{place.path}: {error}"
            self.warnings.append(f"{place.path} is served as it is, but {error}")
        return ""

    def _parts(self, place: Place) -> tuple[Part, ...]:
        content = self._files[place.path]
        if (cached := self._cache.get(place)) and cached.content == content:
            self.warnings += cached.warnings
            self.documents |= cached.documents
            return cached.parts
        first_warning = len(self.warnings)
        parts = tuple(self._parse(place))
        documents = {part.digest: self.documents[part.digest] for part in parts}
        self._cache[place] = ParsedFile(content, parts, self.warnings[first_warning:], documents)
        return parts

    def _parse(self, place: Place) -> Iterator[Part]:
        encoding = self._encoding_of(place)
        documents = parse(self._files[place.path], place.format, place.dialect, encoding)
        text = file_text(self._files[place.path], encoding)
        # `properties()` is slow. Skip it if there is no secret, Spring setting or placeholder.
        is_plain = place.dialect != "spring" and not re.search(r"cipher|ENC|spring|\$", text)
        self.warnings += (f"{place.path}: {each}" for each in _unevaluated(place, text))
        # Whether `spring.profiles` restricts a document to some profiles. In other files, such as
        # the values of a Helm chart, it is an ordinary setting.
        is_chosen = place.dialect == "spring" or (not place.dialect and len(documents) > 1)
        for number, document in enumerate(documents):
            properties = {} if is_plain else document.properties()
            conditions = conditions_of(properties) if is_chosen else ALWAYS
            warnings = _warnings(place, text, properties, conditions)
            self.warnings += (f"{place.path}: {each}" for each in warnings)
            if place.has_sections:
                yield from self._sections(document, place)
                continue
            tree = document.tree
            if conditions != ALWAYS:
                tree = without_conditions(tree, place.dialect)
            own_number = number if len(documents) > 1 else None
            digest = self._kept(Document(document.format, document.dialect, tree, own_number))
            if place.dialect == "spring":
                imports = self._imports(place.path, properties)
                yield Part(digest, conditions, groups=groups_of(properties), imports=imports)
            else:
                yield Part(digest, conditions)

    def _imports(self, importer: str, properties: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
        """Return (path, profile) for each file that a document names in `spring.config.import`.

        Importing `db.yml` also imports its variants, such as `db-prod.yml` for the profile `prod`.
        """
        texts = ",".join(text for name, text in properties.items() if _IMPORT.fullmatch(name))
        found = []
        for text in dict.fromkeys(filter(None, map(str.strip, re.split("[,;]", texts)))):
            location = text.removeprefix("optional:")
            path = posixpath.normpath(posixpath.join(posixpath.dirname(importer), location))
            suffix = posixpath.splitext(path)[1]
            if suffix in SPRING_SUFFIXES and path in self._files:
                found.append((path, ""))
            elif suffix in SPRING_SUFFIXES or location.endswith("/"):
                self.warnings.append(
                    f"{importer}: the import {text[:200]!r} is not followed. "
                    "Name a file of this directory by its path relative to the importing file"
                )
            if suffix in SPRING_SUFFIXES:
                found += sorted(self._variants(path))
        return tuple(found)

    def _variants(self, path: str) -> Iterator[tuple[str, str]]:
        """Yield (path, profile) for each variant of an imported file."""
        stem, suffix = posixpath.splitext(path)
        name = stem_of(path)
        for other in self._files:
            if other.startswith(f"{stem}-") and other.endswith(suffix):
                profile = other[len(stem) + 1 : -len(suffix)]
                if is_name(profile) and not self._listed.is_for_another(stem_of(other), name):
                    yield other, profile

    def _encoding_of(self, place: Place) -> str:
        """Return the encoding that a file has unless it begins with a byte order mark."""
        if place.format in _ALWAYS_UNICODE:
            return "utf-8"
        is_springs = (place.format, place.dialect) == ("properties", "spring")
        encoding = self._encoding or ("iso-8859-1" if is_springs else "utf-8")
        if encoding != "utf-8":
            text = file_text(self._files[place.path], encoding, "replace")
            if len(text) == len(self._files[place.path]) and _UTF8_IN_VALUE.search(text):
                cause = f"as {MANIFEST} says" if self._encoding else "as Spring does"
                self.warnings.append(
                    f"{place.path} looks like UTF-8, but is read as ISO-8859-1, {cause}. "
                    f"To change that, write `encoding: utf-8` into {MANIFEST}"
                )
        return encoding

    def _sections(self, document: Document, place: Place) -> Iterator[Part]:
        dialect = place.dialect
        sections = document.sections()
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
                yield Part(self._kept(section), (Condition(needs=(name,)),), section=name)

    def _kept(self, document: Document) -> str:
        encoded = document.encode()
        digest = digest_of(encoded)
        self.documents[digest] = encoded
        return digest


def _unevaluated(place: Place, text: str) -> Iterator[str]:
    """Find syntax that the file's own framework would evaluate, but the registry does not."""
    if place.dialect == "dynaconf" and (code := _COMPUTED.search(text)):
        yield f"{code[0]} is served as it is"
    if place.format == "yaml" and re.search(r"(?m)^[^#\n]*<%", text):
        yield (
            "<% … %> is served as it is. If the application evaluates it, make it a whole file. "
            + COST_OF_WHOLE
        )
    if place.format == "ini" and not place.has_sections and "[DEFAULT]" in text:
        yield "[DEFAULT] is an ordinary section: the others do not inherit its values"
    is_plain_ini = place.format == "ini" and place.dialect != "dynaconf"  # that removes quotes
    for pattern, warning in _DISPUTED_IN_INI.items() if is_plain_ini else ():
        if found := list(islice(pattern.finditer(text), _NAMES_SHOWN_MAX + 1)):
            names = [f"{it[1].strip()[:200]!r} (line {line_at(text, it.start())})" for it in found]
            more = ", and further names" * (len(names) > _NAMES_SHOWN_MAX)
            yield warning.format(", ".join(names[:_NAMES_SHOWN_MAX]) + more)


def _warnings(
    place: Place, text: str, properties: Mapping[str, str], conditions: Sequence[Condition]
) -> Iterator[str]:
    for marks, warning in _ENCRYPTED.items():
        if names := [name for name, it in properties.items() if it.lstrip().startswith(marks)]:
            shown = first_few([repr(each[:200])[1:-1] for each in names], _NAMES_SHOWN_MAX)
            yield f"the encrypted text of {shown} {warning}"
    if not conditions:
        yield "a document with on-cloud-platform is never served: use on-profile"
    if place.format == "env" and (mark := _unexpanded(text, properties.values())):
        yield (
            f"{mark[:200]} is served as it is. Only names from earlier lines of the file are "
            "expanded, because the registry does not know the program's environment"
            + ("" if "{" in mark else f". For such a name, write ${{{mark[1:200]}}}")
        )


def _unexpanded(text: str, values: Iterable[str]) -> str:
    """Return a reference in the values of an env file. In single quotes, `$a` is plain text."""
    quoted = set(re.findall(r"[=:][ \t]*+'([^']*+)'", text))
    for value in values:
        if mark := _UNEXPANDED.search(value) or (
            value not in quoted and _WITHOUT_BRACES.search(value)
        ):
            return mark[0]
    return ""
