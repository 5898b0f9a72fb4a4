"""Reads the files of a release from a disk, and names the repository of a git clone."""

import copy
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import Final, override

from registry.errors import FilesError, file_error
from registry.runtime.file_tree import EntryKind, FileTree, TreeEntry, TreePath, shown_path

_GITIGNORE: Final = ".gitignore"

#: The parts of a Bitbucket Server or Azure DevOps URL that differ between protocols.
_OF_PROTOCOL: Final = re.compile(
    r"^ssh\.|(?<=azure\.com)/v3(?=/)|/_git(?=/)|(/bitbucket)?/scm(?=/[^/]+/[^/]+$)"
)


class DiskTree(FileTree):
    """The files below a folder, as `release apply` sees them: without those that git ignores.

    It follows no link out of the folder. The constructor and the methods block, and raise
    `FilesError`.

    The real path of each folder that it lists is added to `visited`, even if it then fails.
    """

    def __init__(self, root: Path, visited: set[str] | None = None) -> None:
        self.root = root
        self._visited = set() if visited is None else visited
        with _fails_as("Error reading the directory", str(root)):
            self._real_root = Path(os.path.realpath(root, strict=True))
            super().__init__(str(root), self._real_root.parts)
            self._validate_root()
            self._is_in_git = _folder_with(".git", self._real_root) is not None
            if self._is_in_git or _folder_with(_GITIGNORE, self._real_root):
                self.ignored = self._ignored()
            self.scan()
            if not self.ignored and any(it.endswith(f"/{_GITIGNORE}") for it in self.paths):
                self.ignored = self._ignored()
                self.scan()
        self.validate_count()

    def with_ignored_files(self) -> FileTree | None:
        """Return this tree with its ignored files, outside ignored folders; None if it has none."""
        # Git also lists a folder that is not ignored itself, if all its files are. Only then does
        # it list those files too.
        files = [PurePosixPath(path) for path in self.ignored if not path.endswith("/")]
        if not files:
            return None
        entered = {f"{folder}/" for file in files for folder in file.parents}
        tree = copy.copy(self)
        tree.ignored = {path for path in self.ignored if path.endswith("/")} - entered
        tree.scan()
        return tree

    def _validate_root(self) -> None:
        """Refuse a root that a commit has replaced by a link out of its work tree."""
        for link in links_on_the_way(_absolute_as_typed(self.root)):
            top = _folder_with(".git", link.parent)
            if top is None or _is_visible_below(top, self._real_root):
                continue
            if self._git("ls-files", "--", f":(literal,icase){link.name}", folder=link.parent):
                raise FilesError(
                    f"{link} is a link in git that leads outside {top}, or to a hidden directory. "
                    "If you mean that directory, name it by its own path"
                )

    @override
    def entries_of(self, folder: TreePath) -> Mapping[str, TreeEntry]:
        path = os.path.join(self._real_root, *folder)
        self._visited.add(path)
        try:
            with os.scandir(path) as entries:
                return {entry.name: _entry_of(entry) for entry in entries}
        except OSError as error:
            raise _files_error("Error reading the directory", self._shown(folder), error) from error

    @override
    def target_of(self, link: TreePath) -> Path:
        return self._real_root.joinpath(*link).readlink()

    @override
    def content_of(self, file: TreePath) -> bytes:
        try:
            with open(os.path.join(self._real_root, *file), "rb", buffering=0) as stream:
                return stream.read()
        except OSError as error:
            raise _files_error("Error reading a file", self._shown(file), error) from error

    def _shown(self, location: TreePath) -> str:
        return str(self.root / shown_path("/".join(location)))

    def _ignored(self) -> set[str]:
        """Return the paths that git ignores. If it ignores the root itself, nothing is left out."""
        with tempfile.TemporaryDirectory() as empty:
            options = []
            # Obey .gitignore even outside a repository, since this may be a copy of a work tree.
            # Git needs an empty temporary repository for that.
            if not self._is_in_git:
                self._git("init", "--bare", "--template=", empty)
                options = [f"--git-dir={empty}", f"--work-tree={self._real_root.anchor}"]
            try:
                listed = self._git(
                    *options, "ls-files", "-zoi", "--exclude-standard", "--directory"
                )
            except FilesError:
                # Some versions of git cannot list the files below an ignored folder.
                if not self._git(*options, "check-ignore", "."):
                    raise
                return set()
        ignored = set(filter(None, listed.split("\0")))
        return set() if "./" in ignored else ignored

    def _git(
        self, *arguments: str, folder: Path | None = None, index: str = "", failure: str = ""
    ) -> str:
        """The output of a git command. Its exit status 1 only means that it has found nothing."""
        # Do not let the files configure git. A commit can make a folder look like a bare
        # repository, whose configuration could run commands.
        safe = ["-c", "core.fsmonitor=", "-c", "safe.bareRepository=explicit"]
        command = ["git", *safe, "--no-optional-locks", *arguments]
        failure = failure or (
            f"Cannot tell which files of {self.root} git ignores, and they may be secret"
        )
        variables = {**os.environ, "GIT_INDEX_FILE": index} if index else None
        cwd = folder or self.root
        try:
            done = subprocess.run(command, cwd=cwd, env=variables, capture_output=True, check=False)
        except OSError as error:
            if error.filename == cwd:  # a `Path`, so never the program, even if both are "git"
                raise _files_error("Error reading the directory", str(cwd), error) from error
            advice = "Install git, or release a clean copy without .git and .gitignore"
            raise FilesError(f"{failure}: cannot run git ({error.strerror}). {advice}") from error
        if done.returncode not in (0, 1):
            words = " ".join(done.stderr.decode(errors="replace").split())
            raise FilesError(f"{failure}. Make git work there. It says: {words}")
        return os.fsdecode(done.stdout)


def read_directory(root: Path) -> tuple[dict[str, bytes], dict[str, str]]:
    """Read a folder as `release apply` does, and return `files` and `unreadable` of `ReleaseFiles`.

    It leaves out what git ignores, and follows no link out of the folder. It blocks, so call it in
    a thread. Raises `FilesError`.
    """
    return DiskTree(root).read_all()


@contextmanager
def _fails_as(failure: str, path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise _files_error(failure, path, error) from error


def _files_error(failure: str, path: str, error: OSError) -> FilesError:
    return FilesError(f"{failure}: {file_error(path, error)}")


def _entry_of(found: os.DirEntry[str]) -> TreeEntry:
    if found.is_symlink():
        return TreeEntry(EntryKind.LINK)
    if found.is_dir(follow_symlinks=False):
        return TreeEntry(EntryKind.FOLDER)
    with suppress(OSError):  # the file has just been deleted, or its path is too long
        if found.is_file(follow_symlinks=False):
            return TreeEntry(EntryKind.FILE, found.stat(follow_symlinks=False).st_size)
    return TreeEntry(EntryKind.OTHER)


def _absolute_as_typed(path: Path) -> Path:
    """Make a path absolute, and keep the links that the shell's `cd` has followed."""
    with suppress(KeyError, OSError):
        if os.path.samefile(os.environ["PWD"], os.curdir):
            path = os.environ["PWD"] / path
    return path.absolute()


def links_on_the_way(path: Path) -> Iterator[Path]:
    """Yield the links in an absolute path and in their targets. Raises `OSError`."""
    path.stat()  # the kernel refuses a path with over 40 links, which bounds the recursion
    for each in filter(Path.is_symlink, (path, *path.parents)):
        folder = each.parent.resolve(strict=True)
        yield folder / each.name
        yield from links_on_the_way(folder / each.readlink())


def _folder_with(name: str, start: Path) -> Path | None:
    """Return the nearest folder that has an entry `name`, from `start` upwards."""
    return next((it for it in (start, *start.parents) if os.path.lexists(it / name)), None)


def _is_visible_below(top: Path, path: Path) -> bool:
    return path.is_relative_to(top) and not any(
        name.startswith(".") for name in path.relative_to(top).parts
    )


def repository_name(url: str, folder: str) -> str:
    """Return the default repository name for `folder` in a git clone of `url`."""
    return f"{remote_name(url)}/{folder}".strip("/")


def remote_name(url: str) -> str:
    """Reduce a URL to "example.com/shop/config", without protocol, port and credentials."""
    _, has_scheme, rest = url.strip().lower().rpartition("://")
    # A password may have any character, so all is dropped up to the last "@".
    address = re.split(r"[?#&]", rest.rpartition("@")[2])[0]
    address = re.sub(r":\d*(?=/)" if has_scheme else ":", "/", address, count=1)
    return _OF_PROTOCOL.sub("", "/".join(filter(None, address.split("/")))).removesuffix(".git")
