"""The interface of the library: a parsed directory, and what a cluster would make of it.

    directory = Directory.read(DiskTree(path))
    for problem in directory.validate().problems: ...
    body = directory.render("web", ["prod"], Style("yaml")).body

A server gets its `Directory` from `parse`. It then calls the same rules as the methods here do, one
by one, because it adds what only a cluster knows: overrides, secrets, instances and permissions.
"""

import sys
import zlib
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

import msgspec

from registry.appconfig.documents.sources import Style
from registry.appconfig.files.profile_selection import MANIFEST
from registry.appconfig.files.tree import UNRELEASED, Released, Tree
from registry.appconfig.output.document import Written, as_document
from registry.appconfig.output.named_files import file_refusal, find_named, missing_text
from registry.appconfig.output.requests import (
    requested_profiles,
    requested_style,
    unconfigured_text,
)
from registry.appconfig.output.unused_profiles import UnusedProfiles
from registry.appconfig.revisions.comparison import (
    CHANGES_BYTES_MAX,
    Comparison,
    RevisionPair,
    compare,
    needed_objects,
)
from registry.appconfig.revisions.profile_refusals import used_profiles
from registry.appconfig.revisions.revision import EMPTY, Profiles, Revision, revision_from_head
from registry.appconfig.uploads import Upload, pack, too_large, unpack, upload_of
from registry.appconfig.validation import (
    approval_warnings,
    validate_approved_names,
    validate_part_count,
    validate_revision_size,
    validate_shared_files,
)
from registry.errors import InvalidInput, NotFound
from registry.runtime.file_tree import BYTES_MAX, PATHS_MAX, FileTree

if TYPE_CHECKING:
    from registry.appconfig.files.tree_builder import ParsedFiles

_REASON_LENGTH_MAX: Final = 500


class Problem(NamedTuple):
    """Why a release would leave one application out."""

    application: str
    kind: Literal["broken", "invalid"]  # a file cannot be read, or the merged values are wrong
    errors: list[str]


class Validation(NamedTuple):
    problems: list[Problem]
    warnings: list[str]


class Directory(msgspec.Struct, frozen=True):
    """The parsed files of a repository."""

    tree: Tree
    objects: dict[str, bytes]  # files and documents, compressed, by digest
    meanings: dict[str, str]  # path -> its description in a plan, such as "web: schema"
    warnings: list[str]

    @staticmethod
    def read(files: FileTree, earlier: Directory | None = None) -> Directory:
        """Parse the files that `release apply` would send: at first, or after that of `earlier`.

        Raises `FilesError` or `InvalidInput`. A broken file is no error until `validate`.
        """
        stored = earlier.objects if earlier else {}
        needed = unsent(pack(upload_of(files)), ())
        sent = [path for path, digest in needed.items() if digest not in stored]
        return parse(pack(upload_of(files, sent)), stored)

    @staticmethod
    def of(
        parsed: ParsedFiles, files: Mapping[str, bytes], stored: Mapping[str, bytes]
    ) -> Directory:
        """Compress the parsed `files` and their documents, unless they are among `stored`."""
        raw = {file.digest: files[file.path] for file in parsed.tree.files} | parsed.documents
        objects = {
            digest: stored.get(digest) or zlib.compress(data) for digest, data in raw.items()
        }
        return Directory(parsed.tree, objects, parsed.meanings, parsed.warnings)

    @property
    def applications(self) -> list[str]:
        """The applications that a release validates. Spring's layout also serves other names."""
        return sorted(filter(self.tree.is_claimed, self.tree.applications))

    def profiles(self, app: str) -> list[str]:
        """Return the profiles that the files of an application name."""
        return self.tree.content_of(app).profiles

    def revision(self, app: str) -> Revision:
        """Return what a cluster serves under this name, once it has accepted the files."""
        if app not in self.tree.applications:
            return revision_from_head(self.tree, app)
        content = self.tree.content_of(app)
        has_schemas = bool(content.schemas)
        return Revision(content, is_strict=True, needs_listing=True, refuses_gaps=has_schemas)

    def validate(self, only: Collection[str] = ()) -> Validation:
        """Check the directory as a first release does. Raises `InvalidInput` if none is made.

        With `only`, it checks just these applications.
        """
        tree = self.tree
        validate_shared_files(tree)
        known = self.applications
        revisions = {app: self.revision(app) for app in known if not only or app in only}
        apps = sorted(only or {*revisions, *tree.broken_applications})
        validate_approved_names(tree, apps, map(used_profiles, map(self.revision, known)))
        validation = Validation([], [*self.warnings])
        part_count = len(tree.parts)
        for app in apps:
            if errors := tree.content_of(app).errors:
                validation.problems.append(Problem(app, "broken", errors))
            elif not (revision := revisions.get(app)):
                continue
            elif (compared := self.compare(app, room_bytes=0)).errors:
                validation.problems.append(Problem(app, "invalid", compared.errors))
            else:
                validation.warnings.extend(f"{app}: {text}" for text in compared.gaps)
                validate_revision_size(len(msgspec.msgpack.encode(revision)))
                part_count += len(revision.parts)
                validation.warnings.extend(f"{app}: {text}" for text in approval_warnings(revision))
        validate_part_count(part_count)
        return validation

    def respond(self, app: str, parameters: Mapping[str, Any]) -> bytes:
        """Return the body of `GET /v1/appconfig/APP` for these parameters, or raise as `render`."""
        profiles = parameters.get("profile") or ()
        if name := parameters.get("file"):
            return self.whole_file(app, profiles, name)
        style = requested_style(parameters)
        return self.render(app, profiles, style, is_masked=bool(parameters.get("masked"))).body

    def warning(self, app: str, profiles: Iterable[str]) -> str:
        """Name the profiles that select nothing, as the header `X-Registry-Warning` does."""
        unused = UnusedProfiles(app, self.revision(app), lambda _: True)
        return unused.warning(requested_profiles(app, profiles))

    def render(
        self, app: str, profiles: Iterable[str], style: Style, *, is_masked: bool = False
    ) -> Written:
        """Merge and write one configuration. Raises `NotFound` or `InvalidInput`."""
        revision, active = self._served(app, profiles)
        if errors := revision.content.errors_for(active):
            raise InvalidInput(errors[0])
        read = self.objects.__getitem__
        schemas = [] if is_masked else revision.read_schemas(active, read)
        return as_document(revision.sources(active, read) + schemas, style)

    def whole_file(self, app: str, profiles: Iterable[str], name: str) -> bytes:
        """Return the file that is served under `name`. Raises `NotFound` or `InvalidInput`."""
        revision, active = self._served(app, profiles)
        content = revision.content
        if (file := find_named(content, app, active, name)) is None:
            raise NotFound(missing_text(content, app, name))
        if refusal := file_refusal(content, file, app, active, name):
            raise InvalidInput(refusal)
        return zlib.decompress(self.objects[file.digest])

    def compare(
        self, app: str, old: Directory | None = None, room_bytes: int = CHANGES_BYTES_MAX
    ) -> Comparison:
        """Return what changes for each profile of an application since `old`, as a plan does."""
        before, after = old.revision(app) if old else EMPTY, self.revision(app)
        objects = {digest: self.objects[digest] for digest in needed_objects(after)}
        if old:
            objects |= {digest: old.objects[digest] for digest in needed_objects(before)}
        return compare(RevisionPair(app, before, after, objects), room_bytes, sys.maxsize)

    def _served(self, app: str, profiles: Iterable[str]) -> tuple[Revision, Profiles]:
        active = requested_profiles(app, profiles)
        revision = self.revision(app)
        if refusal := UnusedProfiles(app, revision, lambda _: True).refusal(active):
            raise InvalidInput(refusal)
        if text := unconfigured_text(app, revision.content):
            raise NotFound(text)
        return revision, active


# What a server runs in its sandbox. The parsers are imported late, so that only it loads them.


def unsent(packed: bytes, only: tuple[str, ...], released: Released = UNRELEASED) -> dict[str, str]:
    """The digest of each file that is needed and was not sent."""
    return _wanted(packed, only, released)[0].digests


def parse(
    packed: bytes,
    stored: dict[str, bytes],
    only: tuple[str, ...] = (),
    released: Released = UNRELEASED,
) -> Directory:
    """Parse an uploaded directory.

    `stored` supplies the files that the client did not send, as digest -> compressed content.
    """
    from registry.appconfig.files.tree_builder import build_tree

    upload, paths = _wanted(packed, only, released)
    files = upload.files | {
        path: zlib.decompress(stored[digest]) for path, digest in upload.digests.items()
    }
    if sum(map(len, files.values())) > BYTES_MAX:
        raise too_large(f"{BYTES_MAX >> 20} MiB", {path: len(data) for path, data in files.items()})
    # With `only`, other applications' files are neither sent nor released. Use empty placeholders.
    if only:
        files = dict.fromkeys(paths, b"") | files
    parsed = build_tree(files, paths, upload.unreadable, released=released)
    return Directory.of(parsed, files, stored)


def proposed_manifest(upload: Upload, framework: str) -> tuple[str, list[str], list[str]]:
    """Return a manifest, the unsent files that are needed first, and the manifest's summary."""
    from registry.appconfig.files.proposed_manifest import is_telling, propose_manifest

    if missing := [path for path, digest in upload.digests.items() if digest and is_telling(path)]:
        return "", missing, []
    paths = sorted({*upload.files, *upload.digests})
    manifest, summary = propose_manifest(paths, upload.files, framework)
    return manifest, [], [_printable(line) for line in summary]


def _wanted(packed: bytes, only: tuple[str, ...], released: Released) -> tuple[Upload, list[str]]:
    """Return the upload and all its paths.

    Files that were not sent and that no application needs are dropped from the upload.
    """
    from registry.appconfig.files.tree_builder import wanted_paths

    upload = unpack(packed)
    if len(paths := sorted({*upload.files, *upload.digests})) > PATHS_MAX:
        raise too_large(f"{PATHS_MAX} files in its directory")
    if MANIFEST in upload.digests and MANIFEST not in upload.files:
        raise InvalidInput(f"send {MANIFEST} itself, not its digest")
    wanted = wanted_paths(paths, upload.files.get(MANIFEST), only, released)
    unreadable = {
        path: _printable(upload.unreadable[path][:_REASON_LENGTH_MAX])
        for path in wanted
        if upload.unreadable.get(path)
    }
    files = dict.fromkeys(unreadable, b"") | upload.files
    digests = {path: upload.digests[path] for path in wanted if path not in files}
    return Upload(files, digests, unreadable), paths


def _printable(text: str) -> str:
    return "".join(char if char.isprintable() else " " for char in text)
