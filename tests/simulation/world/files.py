"""The files of one host, in memory. Content is durable after `fsync`; names are durable at once."""

import errno
import io
import itertools
import os
import random
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

#: Paths with this start, and descriptors from this number on, are simulated.
ROOT, FIRST_DESCRIPTOR = "/simulated", 1 << 30

_SECTOR_BYTES = 512


@dataclass
class Inode:
    kind: int
    born_s: float
    content: bytearray = field(default_factory=bytearray)
    synced: bytes = b""
    is_unreadable: bool = False

    def flip(self, at: int, rng: random.Random) -> None:
        """Flip one bit of this byte, durably."""
        self.content[at] ^= 1 << rng.randrange(8)
        self.synced = bytes(self.content)


#: Called before each "read", "write" and "sync", with the path. It may raise `OSError`.
FileHook = Callable[[str, str, Inode], None]


def _error(number: int, path: object) -> OSError:
    return OSError(number, os.strerror(number), str(path))


class _OpenFile(io.RawIOBase):
    def __init__(self, files: FileSystem, name: str, descriptor: int, appends: bool) -> None:
        self._files = files
        inode = files._find(descriptor)
        self.name = name
        self._content = inode.content
        self._descriptor = descriptor
        self._appends = appends
        self._at = len(inode.content) if appends else 0

    def readable(self) -> bool:
        return True

    writable = seekable = readable

    def fileno(self) -> int:
        return self._descriptor

    def seek(self, offset: int, whence: int = 0) -> int:
        self._at = offset + (0, self._at, len(self._content))[whence]
        return self._at

    def readinto(self, buffer: Any) -> int:
        self._files._begin("read", self._descriptor)
        data = self._content[self._at : self._at + len(buffer)]
        buffer[: len(data)] = data
        self._at += len(data)
        return len(data)

    def write(self, data: Any) -> int:
        self._files._begin("write", self._descriptor)
        start = len(self._content) if self._appends else self._at
        self._content += bytes(max(0, start - len(self._content)))
        self._at = start + len(data)
        self._content[start : self._at] = data
        return len(data)

    def truncate(self, size: int | None = None) -> int:
        del self._content[self._at if size is None else size :]
        return len(self._content)


class FileSystem:
    """Its methods replace the functions of the same names; see `substitutes.FILE_CALLS`."""

    def __init__(self, wall: Callable[[], float]) -> None:
        self._wall = wall
        self.inodes = {ROOT: Inode(stat.S_IFDIR, 0)}  # by path
        self._opened: dict[int, Inode] = {}
        self.hooks: list[FileHook] = []
        self._paths: dict[int, str] = {}
        self._flags: dict[int, int] = {}
        self._descriptors = itertools.count(FIRST_DESCRIPTOR)

    def lose_power(self, rng: random.Random) -> int:
        """Keep a random start of each unsynced append, and random sectors of an overwrite.

        Returns the number of changed files.
        """
        unsynced = [each for each in self.inodes.values() if each.content != each.synced]
        for inode in unsynced:
            if inode.content.startswith(inode.synced):
                size = rng.randrange(len(inode.synced), len(inode.content))
                inode.synced = bytes(inode.content[:size])
            elif len(inode.content) == len(inode.synced):
                inode.synced = b"".join(
                    (inode.synced if rng.random() < 0.5 else inode.content)[at : at + _SECTOR_BYTES]
                    for at in range(0, len(inode.content), _SECTOR_BYTES)
                )
            inode.content = bytearray(inode.synced)
        return len(unsynced)

    def _begin(self, call: str, descriptor: int) -> Inode:
        inode = self._find(descriptor)
        if call == "read" and inode.is_unreadable:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        for hook in self.hooks:
            hook(call, self._paths[descriptor], inode)
        return inode

    def _find(self, path: object) -> Inode:
        found = self._opened.get(path) if isinstance(path, int) else self.inodes.get(str(path))
        if found is None:
            raise _error(errno.ENOENT, path)
        return found

    def _create(self, path: object, kind: int) -> None:
        if str(path) in self.inodes:
            raise _error(errno.EEXIST, path)
        self._find(os.path.dirname(str(path)))
        self.inodes[str(path)] = Inode(kind, self._wall())

    def _tree(self, path: object) -> list[str]:
        self._find(path)
        return [name for name in self.inodes if f"{name}/".startswith(f"{path}/")]

    def open_file(
        self, path: object, mode: str = "r", buffering: int = -1, *_: Any, **__: Any
    ) -> Any:
        if "x" in mode or ("r" not in mode and str(path) not in self.inodes):
            self._create(path, stat.S_IFREG)
        raw = _OpenFile(self, str(path), self.open(path), "a" in mode)
        if "w" in mode:
            raw.truncate(0)
        if "b" in mode:
            return io.BufferedRandom(raw) if buffering else raw
        return io.TextIOWrapper(io.BufferedRandom(raw), "utf-8")

    def open(self, path: object, flags: int = 0, mode: int = 0) -> int:
        if flags & os.O_CREAT and str(path) not in self.inodes:
            self._create(path, stat.S_IFREG)
        self._opened[descriptor := next(self._descriptors)] = self._find(path)
        self._flags[descriptor], self._paths[descriptor] = flags, str(path)
        return descriptor

    def pread(self, descriptor: int, size: int, offset: int) -> bytes:
        return bytes(self._begin("read", descriptor).content[offset : offset + size])

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> int:
        with _OpenFile(self, "", descriptor, appends=False) as file:
            file.seek(offset)
            file.write(data)
        if self._flags[descriptor] & os.O_DSYNC:
            self.fsync(descriptor)
        return len(data)

    def close(self, descriptor: int) -> None:
        del self._opened[descriptor], self._flags[descriptor], self._paths[descriptor]

    def fsync(self, descriptor: int) -> None:
        inode = self._begin("sync", descriptor)
        inode.synced = bytes(inode.content)

    def stat(self, path: object, **_: Any) -> SimpleNamespace:
        inode = self._find(path)
        return SimpleNamespace(
            st_mode=inode.kind | 0o700,
            st_size=len(inode.content),
            st_birthtime=inode.born_s,
            st_mtime_ns=int(inode.born_s * 1e9),  # later writes do not change it
        )

    def mkdir(self, path: object, mode: int = 0) -> None:
        self._create(path, stat.S_IFDIR)

    def rename(self, path: object, target: object) -> None:
        for name in self._tree(path):
            self.inodes[str(target) + name.removeprefix(str(path))] = self.inodes.pop(name)

    def rmtree(self, path: object, **_: Any) -> None:
        for name in self._tree(path):
            del self.inodes[name]

    def iterdir(self, path: Path) -> Iterator[Path]:
        return (Path(name) for name in self._tree(path) if os.path.dirname(name) == str(path))

    def glob(self, path: Path, pattern: str) -> Iterator[Path]:
        found = self.iterdir(path) if str(path) in self.inodes else ()
        return (each for each in found if each.match(pattern))

    def disk_usage(self, path: object) -> SimpleNamespace:
        return SimpleNamespace(used=0, free=1 << 40)

    fstat = stat
    replace = rename
    unlink = rmtree
