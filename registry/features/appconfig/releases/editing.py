"""An edit replaces some of the served files. It is drift until a directory is released again.

The servers have no directory, only the files of each application. So each is read on its own.
"""

from __future__ import annotations

import zlib
from collections import Counter
from difflib import SequenceMatcher

import msgspec
from msgspec.structs import replace

from registry.errors import InvalidInput
from registry.features.appconfig.documents.sources import Source
from registry.features.appconfig.files.content import Content, Layer
from registry.features.appconfig.releases.uploads import Parsed, parse_files, unpack
from registry.features.appconfig.store.revisions import Edited, Revision, sources_of


class Job(msgspec.Struct, frozen=True):
    """The part of an edit for one application."""

    app: str
    content: Content
    stored: dict[str, bytes]  # its files, compressed, by digest
    neighbours: list[str]  # the applications with which it shares a file
    upload: bytes
    paths: set[str]  # those to take from the upload. One that it lacks is deleted


def parse(job: Job) -> Parsed:
    """Read the edited files, in the sandbox. Raises `InvalidInput`."""
    from registry.features.appconfig.files.directory import Known

    app, known = job.app, Known((job.app, *job.neighbours), job.content)
    old = {each.path: zlib.decompress(job.stored[each.digest]) for each in job.content.files}
    unedited = parse_files(old, job.stored, known=known)
    before = unedited.contents[app]
    if differing := set(before.files) ^ set(job.content.files):
        path = min(each.path for each in differing)
        raise InvalidInput(f"{path} is unclear without the rest of its directory: release that")
    sent = {path: data for path, data in unpack(job.upload).files.items() if path in job.paths}
    kept = {path: data for path, data in old.items() if path not in job.paths}
    found = parse_files(kept | sent, job.stored, known=known)
    content = found.contents[app]
    if strays := sent.keys() - content.digests.keys():
        raise InvalidInput(f"{min(strays)} would not be a file of {app}: name it like the others")
    if not content.files:
        raise InvalidInput(f"{app} would have no file left: use `registry release remove`")
    if content.approval == before.approval:  # after a rollback, the manifest is not the policy
        found.contents[app] = replace(content, approval=job.content.approval)
    return replace(found, shared=found.shared | unedited.shared)


def edited(old: Revision, content: Content) -> Revision:
    """The revision after an edit. It remembers what the directory has."""
    directory, new = old.directory_digests, content.digests
    paths = sorted({path for path, _ in directory.items() ^ new.items()})
    edits = tuple(Edited(path, directory.get(path, "")) for path in paths)
    return replace(old, content=content, edits=edits)


def remaining(old: Revision, content: Content, directory: Content) -> tuple[Edited, ...]:
    """The edits that a release leaves, because it takes only some profiles of its directory."""
    new, wanted = content.digests, directory.digests
    return tuple(each for each in old.edits if new.get(each.path) != wanted.get(each.path))


def restored(old: Revision, former: Revision) -> tuple[Edited, ...]:
    """The edits that a rollback brings back, unless they were committed.

    If the directory has changed their files since, all that differs from it counts as edited.
    """
    directory = old.directory_digests
    if directory and any(directory.get(path, "") != it for path, it in former.edits):
        return edited(old, former.content).edits
    return former.edits


def replaced(old: Revision, content: Content) -> set[str]:
    """The edited files that `content` has in another version."""
    served, new = old.content.digests, content.digests
    return {path for path, _ in old.edits if new.get(path) != served.get(path)}


def undone(app: str, old: Revision, new: Content, packed: dict[str, bytes]) -> list[str]:
    """The files of `new` that lack their edit. Runs in the sandbox.

    Lines count only if an edit has changed no value, as in a file that is served whole.
    """
    objects = {digest: zlib.decompress(each) for digest, each in packed.items()}
    versions = old.directory_digests, old.content.digests, new.digests
    try:
        by_values = _kept_values(app, old, new, objects)
    except InvalidInput:
        by_values = {}

    added = set(new.digests.values()) - set(old.content.digests.values())

    def has_edit(path: str) -> bool:
        original, served, wanted = digests = [each.get(path, "") for each in versions]
        if not wanted and (served or original in added):  # it may have been renamed
            return False
        if path in by_values or served == wanted:
            return by_values.get(path, True)
        if not served or (original and original not in objects):
            return False
        return _has_lines(*(objects.get(each, b"").splitlines() for each in digests))

    return sorted(path for path, _ in old.edits if not has_edit(path))


def _has_lines(base: list[bytes], ours: list[bytes], theirs: list[bytes]) -> bool:
    """Whether `theirs` deletes and adds the lines that `ours` does, at the same places."""

    def changes(lines: list[bytes]) -> set[object]:
        found = set[object]()
        for tag, start, stop, first, last in SequenceMatcher(None, base, lines).get_opcodes():
            if tag != "equal":
                found.update(range(start, stop))
                found.update((start, *each) for each in enumerate(lines[first:last]))
        return found

    stay_deleted = Counter(base) - Counter(ours) <= Counter(base) - Counter(theirs)
    return ours != base and stay_deleted and changes(ours) <= changes(theirs)


def _kept_values(
    app: str, old: Revision, new: Content, objects: dict[str, bytes]
) -> dict[str, bool]:
    """For each file with edited values, whether `new` has them. Raises `InvalidInput`."""
    from registry.features.appconfig.files.directory import Known, read_directory

    files = {path: objects[it] for path, it in old.directory_digests.items() if it in objects}
    directory = read_directory(files, known=Known((app,), old.content))
    paths = dict(old.edits).keys() - (old.directory_digests.keys() - files.keys())
    objects, kept = objects | directory.documents, dict[str, bool]()
    versions = [_sections(it, objects) for it in (directory.contents[app], old.content, new)]
    plain = replace(old, overrides=tuple(it for it in old.overrides if not it.secret))
    for section in (it for it in versions[0] | versions[1] if it.path in paths):
        base, ours, theirs = (_values(each.get(section, [])) for each in versions)
        # The patch has the value of an override in place of the edited one.
        profiles = list(filter(None, (section.profile, *section.needs)))
        served, wanted = (
            _values([it for _, it in sources_of({app: each}, profiles, "", objects.__getitem__)])
            for each in (plain, replace(plain, content=new))
        )
        for name, _ in base.items() ^ ours.items():
            has_value = theirs.get(name) in (ours.get(name), served.get(name, ours.get(name)))
            if name not in ours and wanted.get(name) not in (None, served.get(name)):
                has_value &= name in served and wanted[name] != base[name]  # or it has only moved
            kept[section.path] = has_value and kept.get(section.path, True)
    return kept


def _sections(content: Content, objects: dict[str, bytes]) -> dict[Layer, list[Source]]:
    """The documents, by their file and the profiles to which they apply."""
    found: dict[Layer, list[Source]] = {}
    for each in content.layers:
        source = Source(origin=each.path, document=objects[each.digest])
        found.setdefault(replace(each, digest="", rank=0), []).append(source)
    return found


def _values(sources: list[Source]) -> dict[str, bytes]:
    from registry.features.appconfig.documents.merging import merge

    merged = merge([replace(each, has_references=False) for each in sources])
    return {name: each.identity for name, each in merged.settings().items()}
