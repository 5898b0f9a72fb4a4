"""Lists, reads and writes the files of a release. The servers decide what each one means."""

import base64
import re
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from registry.appconfig.files.profile_selection import MANIFEST
from registry.appconfig.uploads import upload_of
from registry.cli.command import CommandError, file_fails_as
from registry.cli.on_call import screen
from registry.cli.release.plans import UNNAMED
from registry.errors import FilesError
from registry.runtime.disk_tree import DiskTree, repository_name

_COMMIT_ID: Final = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")


class _Checkout(DiskTree):
    """The files of a commit. They are all tracked, even those that match a `.gitignore`."""

    @override
    def _ignored(self) -> set[str]:
        return set()


class LocalDirectory(DiskTree):
    """A folder that the command line releases: its commit, its repository and its request."""

    def commit(self) -> str:
        """The commit of the files, with "-dirty" if they differ from it; "" if git has none."""
        if not (self._is_in_git and self._git("ls-files")):
            return ""
        head = self._git("rev-parse", "--quiet", "--verify", "HEAD").strip()
        return head and head + "-dirty" * bool(self._git("status", "--porcelain", "."))

    def is_ancestor(self, commit: str, later: str) -> bool:
        """Whether `later` descends from `commit`. False if this clone does not have `later`."""
        if not _COMMIT_ID.fullmatch(later):  # any text may be stored as a release's commit
            return False
        if not self._git("rev-parse", "--quiet", "--verify", f"{later}^{{commit}}"):
            return False
        return self._git("merge-base", commit, later).strip() == commit

    @contextmanager
    def at(self, reference: str) -> Iterator[DiskTree | None]:
        """Yield this folder as a commit has it; None if it is not there. Raises `FilesError`.

        Git checks the files out, so that their line ends are those of the work tree.
        """
        if not self._is_in_git:
            raise FilesError(f"{self.root} is not in a git repository, so it has no commits")
        git = partial(self._git, failure=f"Cannot read {self.root} at {reference}")
        commit = git("rev-parse", "-q", "--verify", "--end-of-options", f"{reference}^{{commit}}")
        if not commit:
            raise FilesError(f"git has no commit {reference}: check the name, or fetch that commit")
        with tempfile.TemporaryDirectory() as temporary:
            index = f"{temporary}/index"
            git("-c", "core.splitIndex=false", "read-tree", commit.strip(), index=index)
            git("checkout-index", "--all", f"--prefix={temporary}/files/", index=index)
            folder = Path(temporary, "files", git("rev-parse", "--show-prefix").removesuffix("\n"))
            yield _Checkout(folder) if folder.is_dir() else None

    def left_out(self) -> list[str]:
        """Return a warning if git ignores files here."""
        ignored = sorted(path for path in self.ignored if not path.endswith("/"))
        names = screen.excerpt(", ".join(ignored))
        return [f"left out, since git ignores them: {names}"] if ignored else []

    def left_out_links(self, needed: Iterable[str]) -> list[str]:
        """Return a warning for each bad link that is not `needed`. It may be meant as a folder."""
        paths = self.bad_links.difference(needed, [MANIFEST])
        return [f"left out: {self.unreadable[path]}" for path in sorted(paths)]

    def repository(self) -> str:
        """Return a name such as "example.com/shop/config", from git's remote and the subfolder.

        Returns "default" if there is no remote.
        """
        if not (self._is_in_git and (remotes := self._git("remote").split())):
            return UNNAMED
        url = self._git("remote", "get-url", "--", "origin" if "origin" in remotes else remotes[0])
        return repository_name(url, self._git("rev-parse", "--show-prefix").strip())

    def body(self, sent: Iterable[str] = ()) -> dict[str, Any]:
        """Build a request with the content of `sent` and the manifest, and digests of the rest."""
        upload = upload_of(self, sent)
        binary = {path: base64.b64encode(data).decode() for path, data in upload.files.items()}
        return {"Binary": binary, "Digests": upload.digests, "Unreadable": upload.unreadable}


def write_directory(root: Path, files: dict[str, bytes]) -> None:
    """Write the files of a release into a new or empty directory. Raises `CommandError`."""
    for path in map(Path, files):
        if path.is_absolute() or {"..", ".git"} & set(map(str.lower, path.parts)):
            raise CommandError(f"The agent has sent an invalid name: {str(path)!r}")
    with file_fails_as("Error writing the directory", str(root)):
        if root.exists() and any(entry.name != ".git" for entry in root.iterdir()):
            raise CommandError(f"{root} is not empty: export into a new directory")
        for name, data in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            # Mode "x": on a file system that ignores case, Prod.yaml must not replace prod.yaml.
            with (root / name).open("xb") as file:
                file.write(data)
