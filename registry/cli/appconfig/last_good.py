"""Saves the last good configuration in a private file, for a start during an outage."""

import hashlib
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from registry.cli.appconfig.files import changed_files, replace_files
from registry.cli.appconfig.source import Result
from registry.client_rules.saved_copies import (
    FromOtherAgent,
    Saving,
    decode_copy,
    encode_copy,
    saving_for,
    validate_owner,
)


class LastGood:
    """A cache file with the last configuration that was applied. Errors are only printed.

    The file is named after a hash of `identity`: the application, its profiles and so on.
    `registry.client_rules.saved_copies` has the rules for `agent`, `any_agent` and `keeps_secrets`.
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
                    validate_owner(path, os.fstat(file.fileno()))
                    content = file.read()
                try:
                    return decode_copy(content, Result, self._agent, any_agent=self._any_agent)
                except FromOtherAgent as other:
                    origin = f"the saved copy is from {other.address}"
                    self._say(f"{origin}, so only -cache-any-agent would use it")
        return None

    def save(self, result: Result) -> None:
        saving = saving_for(
            is_canary=result.is_canary,
            has_secrets=result.has_secrets,
            keeps_secrets=self._keeps_secrets,
        )
        if saving is Saving.DELETE:
            self._say("the configuration has secrets, so only -cache=secrets would keep a copy")
            self.delete()
        elif saving is Saving.REPLACE:
            with self._path("save") as path:
                path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                changed = changed_files({path: encode_copy(result, self._agent)}, 0o600)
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
