"""Writes the overrides of an application into its files. It runs in the sandbox."""

from __future__ import annotations

import posixpath
import zlib
from collections.abc import Iterator
from contextlib import suppress

from msgspec.structs import replace

from registry.errors import InvalidInput
from registry.features.appconfig.documents.editing import edited
from registry.features.appconfig.documents.merging import merge
from registry.features.appconfig.files.content import DEFAULT
from registry.features.appconfig.files.directory import Known, read_directory
from registry.features.appconfig.files.paths import Place, stem_of
from registry.features.appconfig.releases.comparing import Case
from registry.features.appconfig.store.revisions import Override, Revision, sources_of

Files = dict[str, bytes]
#: Profiles, the path of a value, and the value.
_Values = set[tuple[tuple[str, ...], tuple[str, ...], bytes]]


def folded(case: Case, files: Files) -> tuple[Files, tuple[Override, ...]]:
    """New files, and the overrides that they still need to give the same configurations."""
    left, folder = case.old[case.app].overrides, _Folder(case)
    # One for all profiles also hides the files of each profile, so it goes first.
    for each in sorted(left, key=lambda it: bool(it.profile)):
        fewer = tuple(it for it in left if it is not each)
        if not (each.secret or each.instance):
            with suppress(InvalidInput):
                files, left = folder.fold(files, each, fewer), fewer
    return files, left


class _Folder:
    def __init__(self, case: Case) -> None:
        self._case = case
        self._known = Known((case.app,), case.old[case.app].content)
        self._stored = {digest: zlib.decompress(it) for digest, it in case.objects.items()}
        single = ((name,) for each in case.old.values() for name in each.profiles)
        self._profiles = {(), *single, *(each.profiles for each in case.variants)}
        self._wanted = self._values(case.old[case.app], {})

    def fold(self, files: Files, override: Override, others: tuple[Override, ...]) -> Files:
        """Keep each edit that repairs a value and breaks none. Raises `InvalidInput`."""
        wrong = self._wrong(files, others)
        while wrong:
            for guess in self._guesses(files, override):
                with suppress(InvalidInput):
                    if (fewer := self._wrong(guess, others)) < wrong:
                        files, wrong = guess, fewer
                        break
            else:
                raise InvalidInput("no edit gives the same configuration")
        return files

    def _guesses(self, files: Files, override: Override) -> Iterator[Files]:
        app, profile = self._case.app, override.profile
        directory = read_directory(files, known=self._known)
        content, places = directory.contents[app], directory.places
        foreign = {each.path for each in places if each.owners != (app,)}
        own = [each for each in places if each.role == "values" and each.path not in foreign]
        paths = {each.path for each in content.layers if profile in ("", each.profile)} - foreign
        chosen = [it for it in own if it.path in paths] or list(_new_files(own, profile, files))
        for place in sorted(chosen, key=lambda each: bool(each.profile)):
            sections = [profile] if profile else [DEFAULT, "shared", *content.profiles]
            names = [f"{each}.{override.name}" for each in sections if place.has_sections]
            with suppress(UnicodeError):
                old = files.get(place.path, b"").decode()
                for name in names or [override.name]:
                    for text in edited(old, place.format, name, override.value):
                        yield files | {place.path: text.encode()}

    def _wrong(self, files: Files, overrides: tuple[Override, ...]) -> _Values:
        directory = read_directory(files, known=self._known)
        revision = Revision(directory.contents[self._case.app], overrides)
        return self._values(revision, directory.documents) ^ self._wanted

    def _values(self, revision: Revision, documents: Files) -> _Values:
        revisions, known = self._case.old | {self._case.app: revision}, self._stored | documents
        found: _Values = set()
        for profiles in self._profiles:
            sources = sources_of(revisions, profiles, "", known.__getitem__)
            merged = merge([replace(each, has_references=False) for _, each in sources])
            pairs = zip(merged.by_name().values(), merged.settings().values(), strict=True)
            found.update((profiles, node.path, each.identity) for node, each in pairs)
        return found


def _new_files(own: list[Place], profile: str, files: Files) -> Iterator[Place]:
    """The names that the usual layouts would give to the first file of a profile."""
    for place in (each for each in own if profile and not each.profile):
        base, suffix = posixpath.splitext(place.path)
        is_ours = stem_of(place.path) == DEFAULT
        for start in [base.removesuffix(DEFAULT)] if is_ours else [f"{base}-", f"{base}."]:
            if (path := start + profile + suffix) not in files:
                yield replace(place, path=path)
