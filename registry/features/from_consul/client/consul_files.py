"""Reads the data directory of a Consul client, and reports what cannot be imported."""

import os
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from registry.agent import identity
from registry.agent.acl import tokens
from registry.agent.local.persistence import StoredCheck, StoredService
from registry.agent.records import UNUSABLE
from registry.config.data_dir import CANARY_FILE, MEMBERS_FILE
from registry.config.validation_report import KeyReport, KeyStatus
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.features.from_consul.client.formats import (
    CHECKS,
    PROXIES,
    SERVICES,
    STATES,
    Dropped,
    TtlState,
    read_check_file,
    read_service_file,
    read_state_file,
)
from registry.hooks import CheckType
from registry.membership.shell.files import parse_keyring

_KEYRING = "serf/local.keyring"
_WAN_KEYRING = "serf/remote.keyring"


def read_files(source: Path) -> dict[str, bytes]:
    """Return the contents of Consul's files, by their path in `source`. Raises `OSError`."""
    names = [identity.FILE_NAME, tokens.FILE_NAME, _KEYRING, _WAN_KEYRING, MEMBERS_FILE]
    for folder in (SERVICES, CHECKS, STATES, PROXIES):
        if (source / folder).is_dir():
            names += (f"{folder}/{name}" for name in sorted(os.listdir(source / folder)))
    # Skip temporary files. Consul acknowledges a change only after it has renamed the file.
    complete = (name for name in names if not name.endswith("tmp") and (source / name).is_file())
    return {name: (source / name).read_bytes() for name in complete if name != CANARY_FILE}


class ConsulFiles:
    """Parses some of the files that `read_files` returns."""

    def __init__(
        self, source: Path, files: Mapping[str, bytes], types: Sequence[CheckType]
    ) -> None:
        self._source = source
        self._files = files
        self._types = types
        #: The problems found so far. A service or check that is lost gets the verdict `FAILS`.
        self.findings: list[KeyReport] = []

    def copies(self, config: AgentConfig) -> dict[str, bytes]:
        """Return the valid files that can be copied as they are, since we use the same format.

        Raises `ConfigError` if gossip would lose its only key, and would not be encrypted.
        """
        parsers: dict[str, Callable[[bytes], object]] = {
            identity.FILE_NAME: lambda raw: uuid.UUID(raw.decode().strip()),
            tokens.FILE_NAME: tokens.parse_tokens,
            _KEYRING: lambda raw: parse_keyring(raw, self._source / _KEYRING),
            _WAN_KEYRING: lambda raw: parse_keyring(raw, self._source / _WAN_KEYRING),
        }
        files = self._files
        valid = {}
        if _KEYRING in files and not config.encrypt and not config.disable_keyring_file:
            parsers[_KEYRING](files[_KEYRING])
        for name in filter(files.__contains__, parsers):
            with self._skipping(name, KeyStatus.WARNING):
                parsers[name](files[name])
                valid[name] = files[name]
        return valid

    def services(self) -> dict[str, StoredService]:
        for name in self._names_in(PROXIES):
            with self._skipping(name, KeyStatus.WARNING):
                raise ValueError("managed proxies belong to the service mesh")
        found = self._each(SERVICES, read_service_file)
        return {each.service.id: each for _, each in found}

    def checks(self) -> dict[str, StoredCheck]:
        found = {}
        for name, each in self._each(CHECKS, read_check_file):
            found[each.check.id] = each
            if each.type == UNUSABLE:
                self._note(KeyStatus.FAILS, name, f"check {each.check.id}: {each.check.notes}")
        return found

    def reports(self) -> dict[str, TtlState]:
        """Return the last reports for TTL checks, by the id of the check."""
        found = {}
        for name in self._names_in(STATES):
            with self._skipping(name, KeyStatus.WARNING):
                report = read_state_file(self._files[name])
                found[report.check_id] = report
        return found

    def _each[T](
        self, folder: str, read: Callable[[bytes, Sequence[CheckType], Dropped], T]
    ) -> Iterator[tuple[str, T]]:
        for name in self._names_in(folder):
            dropped: list[str] = []
            with self._skipping(name, KeyStatus.FAILS):
                yield name, read(self._files[name], self._types, dropped.append)
            if dropped:
                text = f"these settings of Consul have no effect here: {', '.join(dropped)}"
                self._note(KeyStatus.WARNING, name, text)

    def _names_in(self, folder: str) -> list[str]:
        return [name for name in self._files if name.rpartition("/")[0] == folder]

    @contextmanager
    def _skipping(self, name: str, verdict: KeyStatus) -> Iterator[None]:
        try:
            yield
        except (ValueError, RecursionError, ConfigError) as error:
            self._note(verdict, name, f"skipped, because it is corrupt or not supported: {error}")

    def _note(self, verdict: KeyStatus, name: str, text: str) -> None:
        self.findings.append(KeyReport(verdict, name, text, str(self._source / name)))
