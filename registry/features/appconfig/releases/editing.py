"""An edit replaces some of the served files. It is drift until a directory is released again.

The servers have no directory, only the files of each application. So each is read on its own.
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from registry.errors import InvalidInput
from registry.features.appconfig.files.content import Content
from registry.features.appconfig.releases.uploads import Parsed, parse_files, unpack
from registry.features.appconfig.store.revisions import Edited, Revision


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
    """The edits that a rollback brings back. The directory may have changed since."""
    directory, new = old.directory_digests, former.content.digests
    paths = (path for path, _ in former.edits if directory.get(path) != new.get(path))
    return tuple(Edited(path, directory.get(path, "")) for path in paths)


class Replaced(NamedTuple):
    """An edited file that a directory replaces."""

    path: str
    digests: tuple[str, str, str]  # before the edit, after it, and in the directory; "" for none


def replaced(old: Revision, content: Content) -> Iterator[Replaced]:
    served, new = old.content.digests, content.digests
    for path, original in old.edits:
        if new.get(path) != served.get(path):
            yield Replaced(path, (original, served.get(path, ""), new.get(path, "")))


def undone(files: list[Replaced], objects: dict[str, bytes]) -> list[str]:
    """The files that do not add and remove each line that their edit did. Runs in the sandbox."""

    def lines(digest: str) -> Counter[bytes]:
        return Counter(zlib.decompress(objects[digest]).splitlines() if digest else ())

    def has_edit(original: str, served: str, new: str) -> bool:
        if not (served and new) or (original and original not in objects):
            return False
        base, ours, theirs = map(lines, (original, served, new))
        return ours != base and ours - base <= theirs - base and base - ours <= base - theirs

    return sorted({each.path for each in files if not has_edit(*each.digests)})
