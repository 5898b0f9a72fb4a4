"""Lists, reads and writes the files of a release. The servers decide what each one means."""

from __future__ import annotations

import base64
import hashlib
import os
import re
import subprocess
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any, Final

from registry.cli.command import CommandError, file_fails_as
from registry.cli.release.plans import UNNAMED, warn

MANIFEST: Final = "registry.yaml"

#: Folders of tools. They may be huge, and are not always ignored by git.
_SKIPPED: Final = (".git", ".hg", ".svn", ".venv", "node_modules", "__pycache__")
#: No release is larger, or has more files.
_BYTES_MAX, _PATHS_MAX = 8 << 20, 10_000


class Directory:
    """The files below a folder, without those that git ignores. Methods raise `CommandError`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        ignored = self._git("ls-files", "-z", "-oi", "--exclude-standard", "--directory").split(
            "\0"
        )
        #: Folders end with a slash. If git ignores the root itself, all of it is meant.
        self.ignored = set() if "./" in ignored else set(filter(None, ignored))
        with file_fails_as("Error reading the directory", str(root)):
            self.paths = list(islice(self._walk(root, (root.resolve(),)), _PATHS_MAX + 1))
        if len(self.paths) > _PATHS_MAX:
            raise CommandError(f"{root} has over {_PATHS_MAX} files: name a smaller folder")
        if not self.paths:
            raise CommandError(f"{root} has no files: name the directory with the configuration")

    def _walk(self, folder: Path, above: tuple[Path, ...]) -> Iterator[str]:
        for entry in sorted(folder.iterdir()):
            path = entry.relative_to(self.root).as_posix()
            if entry.name in _SKIPPED or self.ignored & {path, f"{path}/"}:
                continue
            if not entry.is_dir():
                yield os.fsencode(path).decode(errors="replace")
            elif error := self._link_error(entry):
                warn(f"a folder is left out: {error}")
            elif entry.resolve() not in above:
                yield from self._walk(entry, (*above, entry.resolve()))

    def _git(self, *arguments: str) -> str:
        """The output of a git command; empty without git, or outside of a repository."""
        command = ["git", "-c", "core.fsmonitor=", "--no-optional-locks", *arguments]
        try:
            done = subprocess.run(command, cwd=self.root, capture_output=True, check=True)
        except (OSError, subprocess.CalledProcessError):
            return ""
        return os.fsdecode(done.stdout)

    def commit(self) -> str:
        """The commit of the files, with "-dirty" if they differ from it; "" if git has none."""
        if not self._git("ls-files") or not (head := self._git("rev-parse", "HEAD").strip()):
            return ""
        return head + "-dirty" * bool(self._git("status", "--porcelain", "."))

    def repository(self) -> str:
        """Git's remote with the path in the work tree, or "default" if there is no remote."""
        if not (remotes := self._git("remote").split()):
            return UNNAMED
        url = self._git("remote", "get-url", "--", "origin" if "origin" in remotes else remotes[0])
        return f"{remote_name(url)}/{self._git('rev-parse', '--show-prefix').strip()}".strip("/")

    def _link_error(self, entry: Path) -> str | None:
        """A plan prints values, so a link in a pull request could show `.git/config`."""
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

    def _digest(self, path: str) -> str:
        try:
            return hashlib.sha256(self.read(path)).hexdigest()
        except CommandError:
            return ""  # an error only if the servers ask for the file

    def body(self, sent: Iterable[str] = ()) -> dict[str, Any]:
        """The fields of a request: these files and the manifest, and the digests of the others."""
        wanted = {MANIFEST, *sent}
        whole = (path for path in self.paths if path in wanted)
        return {
            "Binary": {path: base64.b64encode(self.read(path)).decode() for path in whole},
            "Digests": {path: self._digest(path) for path in self.paths if path not in wanted},
        }


def remote_name(url: str) -> str:
    """Such as "example.com/shop/config", whatever protocol, port and credentials the URL has."""
    _, has_scheme, rest = url.strip().lower().rpartition("://")
    # A password may have any character, so all is dropped up to the last "@".
    address = re.split(r"[?#&]", rest.rpartition("@")[2])[0]
    address = re.sub(r":\d*(?=/)" if has_scheme else ":", "/", address, count=1)
    return "/".join(filter(None, address.split("/"))).removesuffix(".git")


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
            # "x": where names ignore case, Prod.yaml must not replace prod.yaml.
            with (root / name).open("xb") as file:
                file.write(data)
