"""Lists, reads and writes the files of a release. The servers decide what each one means."""

from __future__ import annotations

import base64
import hashlib
import os
import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from registry.cli.command import CommandError, file_fails_as
from registry.cli.release.file_tree import BYTES_MAX, Entry, FileTree, Kind, Location, shown_path
from registry.cli.release.plans import UNNAMED, names_text

MANIFEST: Final = "registry.yaml"
_GITIGNORE: Final = ".gitignore"

#: The parts of a Bitbucket Server or Azure DevOps URL that differ between protocols.
_OF_PROTOCOL: Final = re.compile(
    r"^ssh\.|(?<=azure\.com)/v3(?=/)|/_git(?=/)|(/bitbucket)?/scm(?=/[^/]+/[^/]+$)"
)


class Directory(FileTree):
    """The files below a folder, as `release apply` sees them: without those that git ignores.

    It follows no link out of the folder. The constructor and the methods block, and raise
    `CommandError`. Plugins may use `Directory(root).read_all()`.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        with file_fails_as("Error reading the directory", str(root)):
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

    def _validate_root(self) -> None:
        """Refuse a root that a commit has replaced by a link out of its work tree."""
        for link in _links_on_the_way(_absolute_as_typed(self.root)):
            top = _folder_with(".git", link.parent)
            if top is None or _is_visible_below(top, self._real_root):
                continue
            if self._git("ls-files", "--", f":(literal,icase){link.name}", folder=link.parent):
                raise CommandError(
                    f"{link} is a link in git that leads outside {top}, or to a hidden folder. "
                    "If you mean that folder, name it by its own path"
                )

    def entries_of(self, folder: Location) -> Mapping[str, Entry]:
        with (
            file_fails_as("Error reading the directory", self._shown(folder)),
            os.scandir(self._real_root.joinpath(*folder)) as entries,
        ):
            return {each.name: _entry_of(each) for each in entries}

    def target_of(self, link: Location) -> Path:
        return self._real_root.joinpath(*link).readlink()

    def content_of(self, file: Location) -> bytes:
        with file_fails_as("Error reading a file", self._shown(file)):
            return self._real_root.joinpath(*file).read_bytes()

    def _shown(self, location: Location) -> str:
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
            except CommandError:
                # Some versions of git cannot list the files below an ignored folder.
                if not self._git(*options, "check-ignore", "."):
                    raise
                return set()
        ignored = set(filter(None, listed.split("\0")))
        return set() if "./" in ignored else ignored

    def _git(self, *arguments: str, folder: Path | None = None) -> str:
        """The output of a git command. Its exit status 1 only means that it has found nothing."""
        # Do not let the files configure git. A commit can make a folder look like a bare
        # repository, whose configuration could run commands.
        safe = ["-c", "core.fsmonitor=", "-c", "safe.bareRepository=explicit"]
        command = ["git", *safe, "--no-optional-locks", *arguments]
        failure = f"Cannot tell which files of {self.root} git ignores, and they may be secret"
        try:
            done = subprocess.run(
                command, cwd=folder or self.root, capture_output=True, check=False
            )
        except OSError as error:
            advice = "Install git, or release a clean copy without .git and .gitignore"
            raise CommandError(f"{failure}: cannot run git ({error.strerror}). {advice}") from error
        if done.returncode not in (0, 1):
            words = " ".join(done.stderr.decode(errors="replace").split())
            raise CommandError(f"{failure}. Make git work there. It says: {words}")
        return os.fsdecode(done.stdout)

    def commit(self) -> str:
        """The commit of the files, with "-dirty" if they differ from it; "" if git has none."""
        if not (self._is_in_git and self._git("ls-files")):
            return ""
        head = self._git("rev-parse", "--quiet", "--verify", "HEAD").strip()
        return head and head + "-dirty" * bool(self._git("status", "--porcelain", "."))

    def repository(self) -> str:
        """Return a name such as "example.com/shop/config", from git's remote and the subfolder.

        Returns "default" if there is no remote.
        """
        if not (self._is_in_git and (remotes := self._git("remote").split())):
            return UNNAMED
        url = self._git("remote", "get-url", "--", "origin" if "origin" in remotes else remotes[0])
        return repository_name(url, self._git("rev-parse", "--show-prefix").strip())

    def _digest(self, path: str) -> str:
        try:
            return hashlib.sha256(self.read(path)).hexdigest()
        except CommandError:
            return ""  # an error only if the servers ask for the file

    def body(self, sent: Iterable[str] = ()) -> dict[str, Any]:
        """Build a request with the content of `sent` and the manifest, and digests of the rest."""
        wanted = {MANIFEST, *sent}
        errors = {
            path: self.unreadable[path] for path in self.unreadable.keys() & (wanted - {MANIFEST})
        }
        wanted.difference_update(errors)
        sizes = {path: self.size_of(path) for path in self.files if path in wanted}
        if sum(sizes.values()) > BYTES_MAX:
            largest = names_text(sorted(sizes, key=lambda path: -sizes[path]))
            raise CommandError(
                f"A release has at most {BYTES_MAX >> 20} MiB. The largest files are {largest}: "
                f"list some under `ignore` in {MANIFEST}"
            )
        whole = {path: self.read(path) for path in self.paths if path in wanted}
        return {
            "Binary": {path: base64.b64encode(data).decode() for path, data in whole.items()},
            "Digests": {path: self._digest(path) for path in self.paths if path not in wanted},
            **({"Unreadable": errors} if errors else {}),  # 0.9.0 refuses this field
        }


def _entry_of(found: os.DirEntry[str]) -> Entry:
    if found.is_symlink():
        return Entry(Kind.LINK)
    if found.is_dir(follow_symlinks=False):
        return Entry(Kind.FOLDER)
    with suppress(OSError):  # the file has just been deleted, or its path is too long
        if found.is_file(follow_symlinks=False):
            return Entry(Kind.FILE, found.stat(follow_symlinks=False).st_size)
    return Entry(Kind.OTHER)


def _absolute_as_typed(path: Path) -> Path:
    """Make a path absolute, and keep the links that the shell's `cd` has followed."""
    with suppress(KeyError, OSError):
        if os.path.samefile(os.environ["PWD"], os.curdir):
            path = os.environ["PWD"] / path
    return path.absolute()


def _links_on_the_way(path: Path) -> Iterator[Path]:
    """Yield the links in an absolute path and in their targets. Raises `OSError`."""
    path.stat()  # the kernel refuses a path with over 40 links, which bounds the recursion
    for each in filter(Path.is_symlink, (path, *path.parents)):
        folder = each.parent.resolve(strict=True)
        yield folder / each.name
        yield from _links_on_the_way(folder / each.readlink())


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


def write_directory(root: Path, files: dict[str, bytes]) -> None:
    """Write the files of a release into a new or empty directory. Raises `CommandError`."""
    for path in map(Path, files):
        if path.is_absolute() or {"..", ".git"} & set(map(str.lower, path.parts)):
            raise CommandError(f"The agent has sent an invalid name: {str(path)!r}")
    with file_fails_as("Error writing the directory", str(root)):
        if root.exists() and any(each.name != ".git" for each in root.iterdir()):
            raise CommandError(f"{root} is not empty: export into a new directory")
        for name, data in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            # Mode "x": on a file system that ignores case, Prod.yaml must not replace prod.yaml.
            with (root / name).open("xb") as file:
                file.write(data)
