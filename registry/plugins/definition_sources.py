"""Runs a plugin's parser of configuration files, and limits the wait for a parser that hangs.

Each reload reads all files, one after the other. So the time limits of several files would add up,
and be spent again for each edit of any other file.
"""

import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from registry.errors import ConfigError, PluginError
from registry.hooks import DefinitionSource
from registry.plugins.record import PluginRecord
from registry.plugins.results import checked

#: Time limit for reading one file.
READ_LIMIT_S = 10.0
#: The limit for a file that is read right after another file of the plugin has timed out.
NEXT_LIMIT_S = 0.5


class _Loader:
    def __init__(self, source: DefinitionSource, record: PluginRecord, hook: str) -> None:
        self._source = source
        self._record = record
        self._hook = hook
        #: The monotonic deadline of each running call, by its arguments.
        self._deadlines: dict[tuple[Path, str], float] = {}
        #: All sources of a plugin share these threads.
        self._pool = record.invoker.threads.pool_of(hook)

    def load(self, path: Path, text: str) -> Mapping[str, Any]:
        """Return the file's keys. It blocks, and raises `ConfigError`."""
        now_s = time.monotonic()
        if self._deadlines.get((path, text), now_s) < now_s:
            reason = f"plugin {self._record.name} still hangs on this file; edit it to try again"
            raise ConfigError(reason, file=str(path))
        if self._pool.is_stuck:
            reason = f"plugin {self._record.name} hangs on too many files; restart the agent"
            raise ConfigError(reason, file=str(path))
        has_just_timed_out = any(each < NEXT_LIMIT_S for each in self._pool.overdue().values())
        limit_s = NEXT_LIMIT_S if has_just_timed_out else READ_LIMIT_S
        deadline_s = now_s + limit_s

        def read() -> object:
            self._deadlines[path, text] = deadline_s
            try:
                return checked(self._source.load(path, text), Mapping[str, Any])
            finally:
                self._deadlines.pop((path, text), None)

        try:
            keys: Mapping[str, Any] = self._record.invoker.call_now(
                self._hook, read, limit_s=limit_s, allowed_errors=(ConfigError,)
            )
        except PluginError as error:
            raise ConfigError(str(error), file=str(path)) from error
        return keys


def isolate_source(source: DefinitionSource, record: PluginRecord, hook: str) -> DefinitionSource:
    return replace(source, load=_Loader(source, record, hook).load)
