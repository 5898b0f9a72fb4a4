"""The patch that brings into git what was changed elsewhere."""

from __future__ import annotations

import difflib
import io
import zlib
from collections.abc import Iterator, Mapping
from typing import Literal

from registry.errors import InvalidInput
from registry.features.appconfig.releases.comparing import Case
from registry.features.appconfig.store.revisions import Override, Revision
from registry.http.schemas.objects import ApiObject


class LeftOutObject(ApiObject, frozen=True):
    """With the `Reason` file, no edit of the application's own files gave the same result."""

    name: str
    profile: str
    instance: str
    reason: Literal["secret", "instance", "file"]


class PatchObject(ApiObject, frozen=True):
    """`Patch` is for `git apply` in the released directory. `LeftOut` are overrides that stay."""

    patch: str
    left_out: list[LeftOutObject]


def make_patch(case: Case) -> PatchObject:
    """Runs in the sandbox. The objects of the case include its files. Raises `InvalidInput`."""
    from registry.features.appconfig.releases.folding import folded

    old = _files(case.old[case.app], case.objects)
    new, left = folded(case, old)
    changed = sorted(path for path in old | new if old.get(path) != new.get(path))
    lines = (line for path in changed for line in _diff(path, old.get(path), new.get(path)))
    return PatchObject("".join(lines), list(map(_left_out, left)))


def _files(revision: Revision, objects: Mapping[str, bytes]) -> dict[str, bytes]:
    return {each.path: zlib.decompress(objects[each.digest]) for each in revision.content.files}


def _left_out(it: Override) -> LeftOutObject:
    return LeftOutObject(
        it.name,
        it.profile,
        it.instance,
        "secret" if it.secret else "instance" if it.instance else "file",
    )


def _diff(path: str, old: bytes | None, new: bytes | None) -> Iterator[str]:
    """No `diff --git` line: with it, git silently skips the file if it runs in a subdirectory."""
    try:
        before, after = ([line.decode() for line in io.BytesIO(it or b"")] for it in (old, new))
    except UnicodeDecodeError:
        raise InvalidInput(f"{path} is not UTF-8: use `registry release export`") from None
    name = path + "\t" * (" " in path)
    source = "/dev/null" if old is None else f"a/{name}"
    target = "/dev/null" if new is None else f"b/{name}"
    for line in difflib.unified_diff(before, after, source, target):
        yield line if line.endswith("\n") else f"{line}\n\\ No newline at end of file\n"
