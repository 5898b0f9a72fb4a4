"""The file of an audit sink. Every method may wait for the disk."""

from __future__ import annotations

import logging
from pathlib import Path

from registry.agent.process.log_files import LogFile
from registry.config.values import AuditSink
from registry.values.durations import SECOND

logger = logging.getLogger("registry.agent.audit")


class AuditFile(LogFile):
    """A private log file. `append` of an enforced sink waits until the lines are on the disk."""

    def __init__(self, sink: AuditSink) -> None:
        super().__init__(
            Path(sink.path),
            max_bytes=sink.rotate_bytes,
            max_age_s=sink.rotate_duration_ns / SECOND,
            max_files=sink.rotate_max_files,
            warn=lambda text: logger.warning("%s", text),
            mode=int(sink.mode, 8),
            is_durable=sink.delivery_guarantee == "enforced",
        )
