"""The file of an audit sink. Every method may wait for the disk."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import Final

from registry.agent.process.log_files import LogFile
from registry.config.values import AuditSink
from registry.features.audit.keeping import KeptLines
from registry.runtime.private_files import replace_private_file
from registry.values.durations import SECOND

logger = logging.getLogger("registry.agent.audit")

#: The largest file of kept lines. It is in memory while an archive is read.
KEPT_BYTES_MAX: Final = 8 << 20
#: Each write reads this much of a surplus archive, and four times its own size.
_STEP_BYTES: Final = 256 << 10


class AuditFile(LogFile):
    """A private log file. `append` of an enforced sink waits until the lines are on the disk.

    Clients can force a rotation by size. So before an archive is deleted, a fair share of each
    caller's lines moves to `NAME-kept.EXT`. That happens in steps, so that no write waits for long.
    """

    def __init__(self, sink: AuditSink) -> None:
        self._pruning: Generator[int, None, None] | None = None
        super().__init__(
            Path(sink.path),
            max_bytes=sink.rotate_bytes,
            max_age_s=sink.rotate_duration_ns / SECOND,
            max_files=sink.rotate_max_files,
            warn=lambda text: logger.warning("%s", text),
            mode=int(sink.mode, 8),
            is_durable=sink.delivery_guarantee == "enforced",
        )

    def append(self, lines: bytes) -> None:
        try:
            super().append(lines)
        finally:  # a full disk needs it most
            self._continue_pruning(_STEP_BYTES + 4 * len(lines))

    def _prune(self) -> None:
        if not self.max_bytes:
            super()._prune()
        elif self._pruning is None:
            self._pruning = self._prune_in_steps()

    def _continue_pruning(self, left_bytes: int) -> None:
        try:
            for size in self._pruning or ():
                if (left_bytes := left_bytes - size) <= 0:
                    return
        except OSError as error:
            self.warn(f'cannot keep old audit lines: path={self.path} error="{error.strerror}"')
            with suppress(OSError):
                super()._prune()
        self._pruning = None

    def _prune_in_steps(self) -> Generator[int, None, None]:
        """Yields the size of each line that it has read."""
        target = self.path.with_stem(f"{self.path.stem}-kept")
        # As long as a line lasts if files are rotated only by age.
        age_s_max = self.max_age_s * (self.max_files + 1) or math.inf
        while archives := self._surplus():
            # The last write before the rotation: a jump of the clock may have caused that.
            now_s = min(time.time(), self._archive_path(max(self._archives())).stat().st_mtime)
            kept = KeptLines(min(self.max_bytes, KEPT_BYTES_MAX), now_s - age_s_max)
            for path in (target, *archives):
                with suppress(FileNotFoundError), path.open("rb") as file:
                    for line in file:
                        kept.add(line)
                        yield len(line)
            if content := kept.content():
                replace_private_file(target, content)
                target.chmod(self.mode or 0o600)
            else:
                target.unlink(missing_ok=True)
            for path in archives:
                path.unlink(missing_ok=True)
