"""Builds the `propertySources` of a response: one per file or document, plus the overrides.

Spring's client ranks them against the files in its jar by their names. A name with `-PROFILE`
outranks the jar's `application-PROFILE.yml`, and any other name does not. The name `overrides`
outranks all files.
"""

import posixpath
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

OVERRIDES: Final = "overrides"

_COMMON: Final = ("application.", "application-")


class Source(msgspec.Struct):
    """The values from one file, document or override, as the format `spring-sources` lists them."""

    path: str  # "" for an override
    document: int | None
    position: int
    profile: str
    values: dict[str, Any]

    @property
    def name(self) -> str:
        if not self.path:
            return OVERRIDES
        profile = f" (for-{self.profile})" if self.profile else ""
        document = "" if self.document is None else f" (document #{self.document})"
        return f"registry:{self.path}{profile}{document}"


def property_sources(by_app: Mapping[str, Sequence[Source]]) -> dict[str, dict[str, Any]]:
    """Return {source name: values}, with the source of the highest precedence first."""
    if len(by_app) == 1:
        [ordered] = by_app.values()
    else:
        ranked = (each for app, sources in by_app.items() for each in _ranked(app, sources))
        ordered = [source for _, source in sorted(ranked, key=lambda each: each[0])]
    found: dict[str, dict[str, Any]] = {}
    for source in ordered:  # merge sources with one name: shared files, and the overrides
        found[source.name] = values = found.pop(source.name, {})
        values.update(source.values)
    return dict(reversed(found.items()))


def without_shared(sources: Sequence[Source], app: str, deciding: Sequence[Source]) -> list[Source]:
    """Return an application's sources without its own copies of the files that all can get.

    An imported file is shared if the file that imports it is.
    """
    paths = {each.path for each in deciding}
    is_shared = False
    variants: dict[str, bool] = {}  # the start of the path of a profile variant -> is it shared
    kept = []
    for source in sources:
        *folders, file = source.path.split("/")
        is_own = app in folders or file.startswith((f"{app}.", f"{app}-"))
        if is_own or folders[:1] == ["_shared"] or file.startswith(_COMMON):
            is_shared = not is_own
        elif source.position:
            starts = (each for each in variants if source.path.startswith(each))
            is_shared = variants.get(next(starts, ""), is_shared)
        else:
            variants[f"{posixpath.splitext(source.path)[0]}-"] = is_shared
        if not source.path or not (is_shared or source.path in paths):
            kept.append(source)
    return kept


def _ranked(app: str, sources: Sequence[Source]) -> Iterator[tuple[tuple[int, ...], Source]]:
    """Rank sources as Spring does: by profile, then by folder, then `application` before others.

    An imported file ranks next to the file that imports it. If the importing file has no profile,
    the imported file's profile variants rank above all other files.
    """
    is_in_folder = False
    is_own = False
    variants: tuple[str, ...] = ()  # the prefixes of the paths of profile variants
    for source in sources:
        folder, file = posixpath.split(source.path)
        is_common = file.startswith(_COMMON)
        if is_common or folder == app or file.startswith((f"{app}.", f"{app}-")):
            is_in_folder = bool(folder)
            is_own = folder == app or not is_common
        elif not source.position:
            variants += (f"{posixpath.splitext(source.path)[0]}-",)
        if not source.path:
            yield (2,), source
        elif source.position and source.path.startswith(variants):
            yield (1,), source
        else:
            yield (0, source.position, is_in_folder, is_own), source
