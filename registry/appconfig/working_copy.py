"""A directory that a developer edits, which is served without a release.

Besides the files of a release it has *local* files: the files of values that git ignores, such as
`local.yaml`. A local file is one person's, so it stops no application, and the profiles that select
it are validated when they are read.
"""

from functools import partial
from typing import NamedTuple

from registry.appconfig.directory import Directory
from registry.appconfig.files.file_parser import ParsedFile
from registry.appconfig.files.layout_detection import Survey, survey, with_local_files
from registry.appconfig.files.manifest import read_manifest
from registry.appconfig.files.paths import Place
from registry.appconfig.files.profile_selection import MANIFEST
from registry.appconfig.files.tree_builder import build_tree, wanted_paths
from registry.appconfig.uploads import read_files
from registry.runtime.file_tree import FileTree


class _Listing(NamedTuple):
    """All that decides the role of each file."""

    manifest: bytes | None
    paths: list[str]
    ignored: list[str]


class WorkingCopy:
    """Reads one directory after each edit, and parses only the files that have changed.

    With `keeps_local_files`, a broken local file keeps its last good content, if it has had one.
    """

    def __init__(self, *, keeps_local_files: bool = False) -> None:
        #: Why the last `read` could not use local files, by path.
        self.local_errors: dict[str, str] = {}
        self._keeps_local_files = keeps_local_files
        self._good_local: dict[str, bytes] = {}
        self._listing = _Listing(None, [], [])
        self._survey = Survey("", [], [], "")
        self._wanted: list[str] = []
        self._parsed: dict[Place, ParsedFile] = {}
        self._objects: dict[str, bytes] = {}

    def read(self, files: FileTree, with_ignored: FileTree | None = None) -> Directory:
        """Like `Directory.read`, but without the limits of an upload.

        `with_ignored` is the same directory with the files that git ignores, if those are wanted.
        """
        paths = files.paths
        ignored = sorted(set(with_ignored.paths).difference(paths)) if with_ignored else []
        listing = _Listing(files.read(MANIFEST) if MANIFEST in paths else None, paths, ignored)
        if listing != self._listing:
            self._assign_roles(listing)
        contents, unreadable = read_files(files, self._wanted)
        if with_ignored and (local := self._survey.local):
            local_contents, local_errors = read_files(with_ignored, local)
            contents |= {path: local_contents[path] for path in local.difference(local_errors)}
            unreadable |= local_errors
        contents |= dict.fromkeys(unreadable, b"")
        build = partial(build_tree, surveyed=self._survey, cache=self._parsed)
        parsed = build(contents, paths, unreadable)
        self.local_errors = {
            it.path: it.error for it in parsed.tree.files if it.is_local and it.error
        }
        if kept := {
            path: data for path, data in self._good_local.items() if path in self.local_errors
        }:
            contents |= kept
            unreadable = {path: error for path, error in unreadable.items() if path not in kept}
            parsed = build(contents, paths, unreadable)
        if self._keeps_local_files:
            good = (it.path for it in parsed.tree.files if it.is_local and not it.error)
            self._good_local = {path: contents[path] for path in good}
        directory = Directory.of(parsed, contents, self._objects)
        self._objects = directory.objects
        return directory

    def _assign_roles(self, listing: _Listing) -> None:
        manifest = read_manifest(listing.manifest)
        tracked = survey(listing.paths, manifest)
        self._survey = with_local_files(tracked, listing.paths, listing.ignored, manifest)
        self._wanted = wanted_paths(listing.paths, listing.manifest)
        # See `Parser` for what a cached file depends on.
        places = self._survey.places if listing.manifest == self._listing.manifest else ()
        self._parsed = {
            place: self._parsed[place]
            for place in places
            if place in self._parsed and place.dialect != "spring"
        }
        self._listing = listing


def local_files_text(directory: Directory, app: str = "") -> str:
    """Name the local files of one application, or of all; "" if there are none."""
    files = directory.tree.content_of(app).files if app else directory.tree.files
    paths = sorted({file.path for file in files if file.is_local})
    return f"also reading what git ignores: {', '.join(paths)}" if paths else ""
