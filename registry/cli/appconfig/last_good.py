"""Saves the last good configuration in a private file, for a start during an outage."""

import hashlib
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from registry.cli.appconfig.files import changed_files, replace_files
from registry.cli.appconfig.source import Result


class _Saved(Result, frozen=True):
    agent: str = ""  # the address that the result came from; a copy of version 0.14 has none


class LastGood:
    """A cache file with the last configuration that was applied. Errors are only printed.

    The file is named after a hash of `identity`: the application, its profiles and so on. A copy
    counts only for the address `agent`, unless `any_agent` is set, because another agent may belong
    to another cluster.
    """

    def __init__(
        self,
        directory: str,
        identity: object,
        agent: str,
        say: Callable[[str], None],
        *,
        any_agent: bool,
        keeps_secrets: bool,
    ) -> None:
        self._agent = agent
        self._any_agent = any_agent
        self._directory = directory or os.environ.get("REGISTRY_CACHE_DIR")
        self._name = f"{hashlib.sha256(msgspec.json.encode(identity)).hexdigest()[:32]}.json"
        self._keeps_secrets = keeps_secrets
        self._say = say

    def load(self) -> Result | None:
        with self._path("read") as path:
            if path.exists():
                with path.open("rb") as file:
                    facts = os.fstat(file.fileno())
                    if sys.platform != "win32" and (
                        facts.st_uid != os.geteuid() or facts.st_mode & 0o022
                    ):
                        raise PermissionError(f"another user may have written {path}")
                    content = file.read()
                agent = msgspec.json.decode(content, type=_Saved).agent
                if self._any_agent or agent in ("", self._agent):
                    return msgspec.json.decode(content, type=Result)
                self._say(f"the saved copy is from {agent}, so only -cache-any-agent would use it")
        return None

    def save(self, result: Result) -> None:
        # Do not cache a release under trial: it may be rolled back while the sidecar is not
        # running.
        if result.is_canary:
            return
        if result.has_secrets and not self._keeps_secrets:
            self._say("the configuration has secrets, so only -cache=secrets would keep a copy")
            self.delete()  # the older cached result is now outdated
            return
        with self._path("save") as path:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            saved = _Saved(**msgspec.structs.asdict(result), agent=self._agent)
            changed = changed_files({path: msgspec.json.encode(saved)}, 0o600)
            replace_files(changed, 0o600, keeps_owner=False)

    def delete(self) -> None:
        with self._path("delete") as path:
            path.unlink(missing_ok=True)

    @contextmanager
    def _path(self, verb: str) -> Iterator[Path]:
        caches = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        if caches.startswith("~"):  # the user has no home directory
            caches = "/var/cache"
        try:
            yield Path(self._directory or Path(caches, "registry-appconfig"), self._name)
        except (OSError, msgspec.DecodeError) as error:
            self._say(f"cannot {verb} the last good configuration; set -cache-dir: {error}")
