"""Replaces the files of a program, and lets a check command test the new files first."""

import errno
import os
import stat
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

#: Contents, by absolute path.
Files = Mapping[Path, bytes]
#: The permissions of all files, or a function that gives those of each.
Mode = int | Callable[[Path], int]

_SHARED = stat.S_ISVTX | stat.S_IWOTH


def changed_files(files: Files, mode: Mode) -> Files:
    """Return the files that are not yet on disk with this content and mode."""

    def is_current(path: Path) -> bool:
        try:
            wanted = stat.S_IFREG | _mode_of(path, mode)
            has_mode = sys.platform == "win32" or path.stat().st_mode == wanted
            return has_mode and path.read_bytes() == files[path]
        except OSError:
            return False

    return {path: body for path, body in files.items() if not is_current(path)}


def replace_files(files: Files, mode: Mode, *, keeps_owner: bool = True) -> None:
    """Write temporary files and then rename them, so that a full disk changes no file.

    A replaced file keeps its owner and its group, as far as this user may set them. Raises
    `OSError`.
    """
    with ExitStack() as stack:
        written = {}
        for path, body in files.items():
            if path.exists() and not path.is_file():
                raise OSError(f"{path} is not a regular file")
            with _creating_in(path.parent):
                descriptor, name = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
            written[path] = Path(name)
            stack.callback(written[path].unlink, missing_ok=True)
            with open(descriptor, "wb") as file:
                file.write(body)
                file.flush()
                if sys.platform != "win32":
                    if keeps_owner:
                        _copy_owner(path, descriptor)
                    os.fchmod(descriptor, _mode_of(path, mode))
                os.fsync(descriptor)
        for path, beside in written.items():
            try:
                beside.replace(path)
            except OSError as error:  # for example, the file is a mount point
                reason = f"{path} cannot be replaced by a new file ({error.strerror})"
                raise OSError(reason) from error


def _mode_of(path: Path, mode: Mode) -> int:
    return mode(path) if callable(mode) else mode


@contextmanager
def _creating_in(folder: Path) -> Iterator[None]:
    """Name `folder` in an `OSError`, because the user does not know the temporary name."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EPERM, errno.EROFS):
            raise OSError(error.errno, error.strerror, str(folder)) from error
        raise OSError(
            f"the directory {folder} must be writable, because each file is written under a "
            f"temporary name and then renamed ({error.strerror})"
        ) from error


def _copy_owner(path: Path, descriptor: int) -> None:
    with suppress(OSError):
        # In a directory such as /tmp, anybody may have created the file to get our secrets.
        if path.parent.stat().st_mode & _SHARED == _SHARED:
            return
        old = path.stat()
        with suppress(OSError):  # any member of the group may set the group, only root the owner
            os.fchown(descriptor, -1, old.st_gid)
        os.fchown(descriptor, old.st_uid, -1)


@contextmanager
def preview(files: Files) -> Iterator[Path]:
    """Yield a private copy of the target directory with the new files, for the -check command.

    The other files appear in it as symlinks, so that a new file can include its neighbours.
    """
    root = Path(os.path.commonpath([path.parent for path in files]))
    folders = {each for path in files for each in path.parents if each.is_relative_to(root)}
    neighbours = {each for folder in folders for each in folder.iterdir()} - folders - set(files)
    # Create it next to the real files, because secrets in them must not be written to /tmp.
    with _creating_in(parent := next(iter(files)).parent):
        temporary = tempfile.TemporaryDirectory(prefix=".new-", dir=parent)
    with temporary as name:
        for path, body in files.items():
            copy = name / path.relative_to(root)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(body)
        for path in neighbours:
            (name / path.relative_to(root)).symlink_to(path)
        yield Path(name)
