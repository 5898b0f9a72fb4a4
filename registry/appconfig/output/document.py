"""Merges a configuration, and writes it as one document.

An agent runs these functions in its sandbox. They import the parsers late, so that the agent does
not load them.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec

from registry.appconfig.documents.sources import Source, Style
from registry.appconfig.files.profile_selection import digest_of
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

_PROBLEMS_SHOWN_MAX: Final = 3


class Written(msgspec.Struct, frozen=True):
    body: bytes
    digest: str  # of the configuration
    tag: str  # a hash of the body and the digest
    secrets: list[str]  # the ids of the secrets that the configuration uses


def written(sources: list[Source], write: Callable[[Configuration], bytes]) -> Written:
    """Merge compressed sources, and write the result. Raises `InvalidInput`."""
    from registry.appconfig.documents.configuration import merge

    sources = unpacked(sources)
    configuration = merge([source for source in sources if not source.is_schema])
    _validate(configuration, [source for source in sources if source.is_schema])
    digest = configuration.digest  # of the values as they are stored: `write` may expand them
    secrets = sorted(configuration.secrets)
    body = write(configuration)
    tag = digest_of(digest.encode() + body)[:32]
    return Written(body, digest, tag, secrets)


def _validate(configuration: Configuration, schemas: list[Source]) -> None:
    for schema in schemas:
        from registry.appconfig.documents.schema_violations import schema_problems

        if problems := schema_problems(schema.origin, schema.document, configuration):
            raise InvalidInput(f"the configuration {'; '.join(problems[:_PROBLEMS_SHOWN_MAX])}")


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
        return written(sources, lambda merged: as_json(offered_variables(merged, style)))
    if style.format == TEXTS:
        return written(sources, lambda merged: as_json(texts_by_name(merged.nodes)))
    return written(sources, lambda merged: write(merged, style))
