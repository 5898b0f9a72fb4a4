"""The patch that brings into git what was changed elsewhere, and the lines of a diff."""

from __future__ import annotations

import difflib
import io
import zlib
from collections.abc import Iterator, Mapping
from typing import Final, Literal

from registry.errors import InvalidInput
from registry.features.appconfig.files.content import Content, digest_of
from registry.features.appconfig.releases.comparing import CHANGES_BYTES_MAX, Case
from registry.features.appconfig.releases.queries import StoredRelease
from registry.features.appconfig.store.revisions import Override
from registry.http.schemas.objects import ApiObject

#: A diff leaves out a file with more changes, so that it does not bury the others.
FILE_LINES_BYTES_MAX: Final = 256 << 10


class LeftOutObject(ApiObject, frozen=True):
    """With the `Reason` file, no edit of the application's own files gave the same result.

    With `empty`, `Name` is an empty file that has to be deleted by hand.
    """

    name: str
    profile: str
    instance: str
    reason: Literal["secret", "instance", "file", "empty"]


class PatchObject(ApiObject, frozen=True):
    """`Patch`, in base64, is for `git apply` in the directory. `LeftOut` overrides stay.

    Other applications of the directory read the `Shared` files too, so it may change them.
    """

    patch: bytes
    left_out: list[LeftOutObject]
    shared: list[str]


def make_patch(case: Case) -> PatchObject:
    """Runs in the sandbox. The objects of the case include its files. Raises `InvalidInput`."""
    from registry.features.appconfig.releases.folding import folded

    served = case.old[case.app]
    old = _files(served.directory_digests, case.objects)
    new, left = folded(case, _files(served.content.digests, case.objects))
    changed = sorted(path for path in old | new if old.get(path) != new.get(path))
    lines = (line for path in changed for line in _diff(path, old.get(path), new.get(path)))
    patch = "".join(lines).encode(errors="surrogateescape")
    shared = _shared(case, old) | _shared(case, new) if served.edits else set()
    empty = [LeftOutObject(it, "", "", "empty") for it in changed if not (it in new or old[it])]
    return PatchObject(patch, [*map(_left_out, left), *empty], sorted(shared.intersection(changed)))


def folded_into(case: Case, new: Content) -> set[str]:
    """The files that `new` has exactly as the patch writes overrides into them. For the sandbox."""
    from registry.features.appconfig.releases.folding import folded

    served, digests = _files(case.old[case.app].content.digests, case.objects), new.digests
    written = folded(case, served)[0].items() - served.items()
    return {path for path, data in written if digest_of(data) == digests.get(path)}


def changed_lines(stored: StoredRelease, paths: set[str]) -> tuple[list[str], bool]:
    """A unified diff of these files, and whether it leaves some out. For the sandbox."""
    versions = set[tuple[str, str, str]]()
    for app, revision in stored.revisions.items():
        old, new = stored.earlier[app].content.digests, revision.content.digests
        versions.update((it, old.get(it, ""), new.get(it, "")) for it in old | new if it in paths)
    lines, room_bytes, has_more = list[str](), CHANGES_BYTES_MAX, False
    for path, *digests in sorted(versions):
        sides = (zlib.decompress(stored.objects[it]) if it else None for it in digests)
        data = "".join(_diff(path, *sides)).encode(errors="surrogateescape")
        if len(data) > min(room_bytes, FILE_LINES_BYTES_MAX):
            lines.append(f"{path} has too many changes: see `registry release show`")
            has_more = True
        else:
            lines += data.decode(errors="backslashreplace").split("\n")[:-1]
            room_bytes -= len(data)
    return lines, has_more


def _shared(case: Case, files: dict[str, bytes]) -> set[str]:
    from registry.features.appconfig.files.directory import Known, read_directory

    try:
        return read_directory(files, known=Known((case.app,), case.old[case.app].content)).shared
    except InvalidInput:  # they are unclear without the rest of the directory
        return set(files)


def _files(digests: Mapping[str, str], objects: Mapping[str, bytes]) -> dict[str, bytes]:
    if gone := [path for path, digest in digests.items() if digest not in objects]:
        raise InvalidInput(f"the original of {gone[0]} is gone: use `registry release export`")
    return {path: zlib.decompress(objects[digest]) for path, digest in digests.items()}


def _left_out(it: Override) -> LeftOutObject:
    return LeftOutObject(
        it.name,
        it.profile,
        it.instance,
        "secret" if it.secret else "instance" if it.instance else "file",
    )


def _diff(path: str, old: bytes | None, new: bytes | None) -> Iterator[str]:
    """No `diff --git` line: with it, git silently skips the file if it runs in a subdirectory."""
    before, after = (
        [line.decode(errors="surrogateescape") for line in io.BytesIO(it or b"")]
        for it in (old, new)
    )
    if old is None and not new:
        after = [""]  # a hunk needs a line, so an empty file gets one without a line break
    name = path + "\t" * (" " in path)
    source = "/dev/null" if old is None else f"a/{name}"
    target = "/dev/null" if new is None else f"b/{name}"
    for line in difflib.unified_diff(before, after, source, target):
        yield line if line.endswith("\n") else f"{line}\n\\ No newline at end of file\n"
