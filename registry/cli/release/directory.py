"""Lists, reads and writes the files of a release. The servers decide what each one means."""

from __future__ import annotations

import base64
import hashlib
import os
import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any, Final

from registry.cli.command import CommandError, file_fails_as
from registry.cli.release.plans import UNNAMED, names_text

MANIFEST: Final = "registry.yaml"
_GITIGNORE: Final = ".gitignore"

#: Folders of tools. They may be huge, and are not always ignored by git.
_SKIPPED: Final = (".git", ".hg", ".svn", ".venv", "node_modules", "__pycache__")
#: The most bytes and files that a release can have.
_BYTES_MAX, _PATHS_MAX = 8 << 20, 10_000
#: The most directory entries to visit. Symlinks between folders can multiply them enormously.
_ENTRIES_MAX: Final = 100_000
#: The size limit of `read_all`. It is higher because that also reads files that are not released.
_ALL_BYTES_MAX: Final = 64 << 20
#: The parts of a Bitbucket Server or Azure DevOps URL that differ between protocols.
_OF_PROTOCOL: Final = re.compile(
    r"^ssh\.|(?<=azure\.com)/v3(?=/)|/_git(?=/)|(/bitbucket)?/scm(?=/[^/]+/[^/]+$)"
)


class Directory:
    """The files below a folder, as `release apply` sees them: without those that git ignores.

    It follows no link out of the folder. The constructor and the methods block, and raise
    `CommandError`. Plugins may use `Directory(root).read_all()`.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        #: A message for each symlink to a folder that was skipped.
        self.left_out = set[str]()
        self._entries_left = _ENTRIES_MAX
        with file_fails_as("Error reading the directory", str(root)):
            above = (root.resolve(strict=True), *root.resolve().parents)
            self._is_in_git = any(os.path.lexists(each / ".git") for each in above)
            #: The paths that git ignores. Folders end with a slash.
            self.ignored = set[str]()
            if self._is_in_git or any((each / _GITIGNORE).exists() for each in above):
                self.ignored = self._ignored()
            self.paths = self._listed()
            if not self.ignored and any(it.endswith(f"/{_GITIGNORE}") for it in self.paths):
                self.ignored = self._ignored()
                self.paths = self._listed()
        if len(self.paths) > _PATHS_MAX:
            raise CommandError(f"{root} has over {_PATHS_MAX} files: name a smaller folder")
        if not self.paths:
            raise CommandError(f"{root} has no files: name the directory with the configuration")

    def _ignored(self) -> set[str]:
        """Return the paths that git ignores. If it ignores the root itself, nothing is left out."""
        with tempfile.TemporaryDirectory() as empty:
            options = []
            # Obey .gitignore even outside a repository, since this may be a copy of a work tree.
            # Git needs an empty temporary repository for that.
            if not self._is_in_git:
                self._git("init", "--bare", "--template=", empty)
                options = [f"--git-dir={empty}", f"--work-tree={self.root.resolve().anchor}"]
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

    def _listed(self) -> list[str]:
        return list(islice(self._walk(self.root, (self.root.resolve(),)), _PATHS_MAX + 1))

    def _walk(self, folder: Path, above: tuple[Path, ...]) -> Iterator[str]:
        for entry in sorted(folder.iterdir()):
            self._entries_left -= 1
            if self._entries_left < 0:
                raise CommandError(f"{self.root} has too many entries: name a smaller folder")
            path = entry.relative_to(self.root).as_posix()
            if entry.name in _SKIPPED or self.ignored & {path, f"{path}/"}:
                continue
            if not entry.is_dir():
                yield os.fsencode(path).decode(errors="replace")
            elif error := self._link_error(entry):
                self.left_out.add(error)
            elif entry.resolve() not in above:
                yield from self._walk(entry, (*above, entry.resolve()))

    def _git(self, *arguments: str) -> str:
        """The output of a git command. Its exit status 1 only means that it has found nothing."""
        # Do not let the files configure git. A commit can make a folder look like a bare
        # repository, whose configuration could run commands.
        safe = ["-c", "core.fsmonitor=", "-c", "safe.bareRepository=explicit"]
        command = ["git", *safe, "--no-optional-locks", *arguments]
        failure = f"Cannot tell which files of {self.root} git ignores, and they may be secret"
        try:
            done = subprocess.run(command, cwd=self.root, capture_output=True, check=False)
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

    def _link_error(self, entry: Path) -> str | None:
        """Return an error if `entry` links outside the root, or to a hidden or ignored file.

        A plan prints values, so a symlink in a pull request could otherwise reveal `.git/config`.
        """
        root, target = self.root.resolve(), Path(os.path.realpath(entry))
        if not entry.is_symlink():
            return None
        if target.is_relative_to(root):
            inside = target.relative_to(root)
            names = {inside.as_posix(), *(f"{each}/" for each in (inside, *inside.parents))}
            if not (names & self.ignored or any(part.startswith(".") for part in inside.parts)):
                return None
        return f"{entry} links to a file outside {self.root}, or to a hidden one: copy that instead"

    def read(self, path: str) -> bytes:
        file = self.root / path
        if error := self._link_error(file):
            raise CommandError(error)
        with file_fails_as("Error reading a file", str(file)):
            if file.stat().st_size > _BYTES_MAX or not file.is_file():
                raise CommandError(f"{file} is not a regular file of up to {_BYTES_MAX >> 20} MiB")
            return file.read_bytes()

    def read_all(self) -> tuple[dict[str, bytes], dict[str, str]]:
        """Return `files` and `unreadable` for `registry.plugin_api.ReleaseFiles`."""
        files, unreadable, total_bytes = {}, {}, 0
        for path in self.paths:
            try:
                files[path] = self.read(path)
            except CommandError as error:
                unreadable[path] = str(error)
                continue
            total_bytes += len(files[path])
            if total_bytes > _ALL_BYTES_MAX:
                limit = f"{_ALL_BYTES_MAX >> 20} MiB"
                raise CommandError(f"{self.root} has over {limit}: name a smaller folder")
        return files, unreadable

    def _digest(self, path: str) -> str:
        try:
            return hashlib.sha256(self.read(path)).hexdigest()
        except CommandError:
            return ""  # an error only if the servers ask for the file

    def body(self, sent: Iterable[str] = ()) -> dict[str, Any]:
        """Build a request with the content of `sent` and the manifest, and digests of the rest."""
        wanted = {MANIFEST, *sent}
        whole = {path: self.read(path) for path in self.paths if path in wanted}
        if sum(map(len, whole.values())) > _BYTES_MAX:
            largest = names_text(sorted(whole, key=lambda path: -len(whole[path])))
            raise CommandError(
                f"A release has at most {_BYTES_MAX >> 20} MiB. The largest files are {largest}: "
                f"list some under `ignore` in {MANIFEST}"
            )
        return {
            "Binary": {path: base64.b64encode(data).decode() for path, data in whole.items()},
            "Digests": {path: self._digest(path) for path in self.paths if path not in wanted},
        }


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
