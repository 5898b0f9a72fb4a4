"""Merges a configuration, and writes it as one document.

An agent runs these functions in its sandbox. They import the parsers late, so that the agent does
not load them.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec

from registry.appconfig.documents.sources import Source, Style
from registry.appconfig.files.profile_selection import digest_of
from registry.appconfig.revisions.gaps import are_secrets, gaps_in, is_within, read_text
from registry.appconfig.revisions.revision import unpacked
from registry.errors import InvalidInput

if TYPE_CHECKING:
    from registry.appconfig.documents.configuration import Configuration

#: The name of the output format that is a JSON object of environment variables.
VARIABLES: Final = "variables"
#: The name of the output format that is a JSON object of all that a reference can name.
TEXTS: Final = "texts"
#: The name of the output format that is a JSON object of Spring properties.
SPRING: Final = "spring"
#: Like `SPRING`, but as a list with one entry for each file.
SPRING_SOURCES: Final = "spring-sources"

_WHOLE: Final = Style()
_PROBLEMS_SHOWN_MAX: Final = 3


class Written(msgspec.Struct, frozen=True):
    body: bytes
    digest: str  # of the configuration
    tag: str  # a hash of the body and the digest
    secrets: list[str]  # the ids of the secrets that the configuration uses


def written(
    sources: list[Source], write: Callable[[Configuration], bytes], style: Style = _WHOLE
) -> Written:
    """Merge compressed sources, and write the result or its subtree. Raises `InvalidInput`."""
    from registry.appconfig.documents.configuration import merge

    sources = unpacked(sources)
    configuration = merge([source for source in sources if not source.is_schema])
    if schemas := [source for source in sources if source.is_schema]:
        _validate(configuration, schemas, style.subtree)
    digest = configuration.digest  # of the values as they are stored: `write` may expand them
    secrets = sorted(configuration.secrets)
    if style.subtree:
        configuration = configuration.subtree(style.subtree)
        if not style.expands:  # a reference may name a secret outside the subtree
            secrets = sorted(configuration.secrets)
    body = write(configuration)
    tag = digest_of(digest.encode() + body)[:32]
    return Written(body, digest, tag, secrets)


def _validate(configuration: Configuration, schemas: list[Source], subtree: str) -> None:
    """Raise `InvalidInput` if what is read lacks a value, or if an unchecked value is wrong."""
    from registry.appconfig.documents.schema_violations import mismatches

    def is_read(name: str) -> bool:
        names = [*map(configuration.layers.folded, (name, subtree))]
        return not subtree or is_within(*names) or is_within(*reversed(names))

    problems = mismatches({schema.origin: schema.document for schema in schemas}, configuration)
    if any(schema.is_unchecked for schema in schemas):
        errors = [problem.text for problem in problems if not are_secrets(problem.gaps)]
        if errors:
            raise InvalidInput(f"the configuration {'; '.join(errors[:_PROBLEMS_SHOWN_MAX])}")
    if gaps := [gap for gap in gaps_in(problems) if is_read(gap.name)]:
        raise InvalidInput(read_text(gaps))


def as_document(sources: list[Source], style: Style) -> Written:
    from registry.appconfig.documents.references import texts_by_name
    from registry.appconfig.documents.writer import (
        bounded,
        offered_variables,
        property_source,
        property_sources,
        write,
    )

    def as_json(value: object) -> bytes:
        return bounded(msgspec.json.encode(value), style)

    if style.format == SPRING:
        return written(sources, property_source)
    if style.format == SPRING_SOURCES:
        return written(sources, property_sources)
    if style.format == VARIABLES:
        return written(sources, lambda merged: as_json(offered_variables(merged, style)), style)
    if style.format == TEXTS:
        return written(sources, lambda merged: as_json(texts_by_name(merged.nodes)), style)
    return written(sources, lambda merged: write(merged, style), style)
