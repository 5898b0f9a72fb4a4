"""A small JSON file with optional hints that a stopping agent leaves for its next run."""

import asyncio
import logging
from pathlib import Path

import msgspec

from registry.runtime.private_files import replace_private_file

logger = logging.getLogger("registry.agent")


class RestartNote[T]:
    """One file of hints for the next run. Without a data directory it stores nothing."""

    def __init__(self, data_dir: Path | None, name: str, kind: type[T]) -> None:
        self._path = data_dir / name if data_dir else None
        self._kind = kind

    def read(self, *, deletes: bool = False) -> T | None:
        """Return the note, or None if it is missing or damaged. Blocks: call it only at startup."""
        if self._path is None:
            return None
        try:
            value = msgspec.json.decode(self._path.read_bytes(), type=self._kind)
            if deletes:
                self._path.unlink()
        except OSError, ValueError, msgspec.DecodeError:
            return None
        return value

    async def write(self, value: T) -> None:
        """Store the note. A failure is only logged."""
        if self._path is None:
            return
        try:
            await asyncio.to_thread(replace_private_file, self._path, msgspec.json.encode(value))
        except OSError as error:
            logger.warning("cannot write a file: path=%s error=%s", self._path, error)
