"""Converts the files of a Consul client into ours, before the agent reads any of them.

The file `taken-over` has a digest of each file that was read. It is written last, so after a crash
the next start does the same again. From then on only files that have changed are read, and a
service that was deregistered here does not come back.

If Consul has run in the directory again, it has made the catalog equal to its own files. Its
registrations then replace ours. The keyring and the tokens do so only if Consul has changed them,
because ours may be newer.
"""

from __future__ import annotations

import hashlib
import logging
import os
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from registry.agent import identity
from registry.agent.access import tokens
from registry.agent.gossip import cluster_file
from registry.agent.local.check_states import IN_CATALOG, CheckState, store_states
from registry.agent.local.persistence import StoredCheck, encode_change, store_change
from registry.agent.local.preparing import complete_check, service_checks
from registry.agent.local.records import FROM_API, LocalCheck
from registry.agent.takeover.formats import (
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
from registry.config.data_dir import MEMBERS_FILE
from registry.config.definitions import CheckDefinition
from registry.config.loading import LoadedConfig
from registry.errors import ConfigError, StorageError
from registry.hooks import CheckType
from registry.membership.shell.files import parse_keyring
from registry.runtime.checksummed_files import crc_path, read_checksummed, write_checksummed
from registry.runtime.private_files import make_private_directory, replace_private_file
from registry.values.durations import SECOND

logger = logging.getLogger("registry.agent")

T = TypeVar("T")

_RECORD = "taken-over"
_KEYRING = "serf/local.keyring"
_REMEDY = "then start the agent: Consul's registrations replace those that were made since"


def take_over(source: Path, own: Path, loaded: LoadedConfig, types: Sequence[CheckType]) -> None:
    """Store in `own` what is new in Consul's directory `source`.

    An unusable file is logged and skipped. Raises `StorageError` if the directories cannot be
    used, and `ConfigError` if gossip would lose its only key.
    """
    try:
        files = dict(_read_files(source))
        digests = {name: hashlib.sha256(raw).hexdigest() for name, raw in files.items()}
        decode = msgspec.json.Decoder(dict[str, str]).decode
        before = read_checksummed(own / _RECORD, decode, _REMEDY)
        changed = {name: files[name] for name in files if (before or {}).get(name) != digests[name]}
        if before is not None and not changed:
            return
        has_run = before is None or MEMBERS_FILE in changed
        takeover = _Takeover(source, own, loaded, types)
        takeover.copy(changed)
        takeover.convert(files if has_run else changed, replaces=has_run)
        write_checksummed(own / _RECORD, msgspec.json.encode((before or {}) | digests))
    except OSError as error:
        raise StorageError(
            f"cannot take over Consul's data directory: {error.filename or own}: {error.strerror}"
            + "; run the agent as the user that ran Consul" * isinstance(error, PermissionError)
        ) from error


def _read_files(source: Path) -> Iterator[tuple[str, bytes]]:
    names = [identity.FILE_NAME, tokens.FILE_NAME, _KEYRING, MEMBERS_FILE]
    for folder in (SERVICES, CHECKS, STATES, PROXIES):
        if (source / folder).is_dir():
            names += (f"{folder}/{name}" for name in sorted(os.listdir(source / folder)))
    for name in names:
        # Consul writes a temporary file first, and acknowledges a change after the rename.
        if not name.endswith("tmp") and (source / name).is_file():
            yield name, (source / name).read_bytes()


class _Takeover:
    """One conversion. `files` are the contents of Consul's files, by their path in `source`."""

    def __init__(
        self, source: Path, own: Path, loaded: LoadedConfig, types: Sequence[CheckType]
    ) -> None:
        self._source, self._own, self._loaded, self._types = source, own, loaded, types

    def copy(self, files: Mapping[str, bytes]) -> None:
        """Copy the files whose format is also ours."""
        parsers: dict[str, Callable[[bytes], object]] = {
            identity.FILE_NAME: lambda raw: uuid.UUID(raw.decode().strip()),
            tokens.FILE_NAME: tokens.parse_tokens,
            _KEYRING: lambda raw: parse_keyring(raw, self._source / _KEYRING),
        }
        config = self._loaded.config
        if _KEYRING in files and not config.encrypt and not config.disable_keyring_file:
            parsers[_KEYRING](files[_KEYRING])  # without it, gossip would not be encrypted
        make_private_directory((self._own / MEMBERS_FILE).parent)
        for name in filter(files.__contains__, parsers):
            with self._skipping(name):
                parsers[name](files[name])
                write_checksummed(self._own / name, files[name])
        if MEMBERS_FILE in files:
            # Consul may have moved to other servers. It knows no cluster ids.
            cluster = self._own / cluster_file.FILE_NAME
            crc_path(cluster).unlink(missing_ok=True)
            cluster.unlink(missing_ok=True)
            replace_private_file(self._own / MEMBERS_FILE, files[MEMBERS_FILE])

    def convert(self, files: Mapping[str, bytes], *, replaces: bool) -> None:
        """Store the services and checks. With `replaces`, ours are removed with their states."""
        config, types = self._loaded.config, self._types
        found = self._each(files, SERVICES, lambda raw, to: read_service_file(raw, types, to))
        services = {each.service.id: each for each in found}
        checks = {
            each.check.id: replace(each, check=complete_check(each.check, config))
            for each in self._each(files, CHECKS, lambda raw, to: read_check_file(raw, types, to))
        }
        for name in _names_in(PROXIES, files):
            with self._skipping(name):
                raise ValueError("managed proxies belong to the service mesh")
        store_change(self._own, encode_change(services, checks), replaces=replaces)
        if replaces:
            reports = self._each(files, STATES, lambda raw, _: read_state_file(raw))
            by_id = {each.check_id: each for each in reports}
            running = self._running_checks(checks)
            store_states(self._own, [_first_state(each, by_id.get(each.id)) for each in running])
        text = "took over from Consul, whose files stay as they are: services=%d checks=%d into=%s"
        logger.info(text, len(services), len(checks), self._own)

    def _running_checks(self, stored: Mapping[str, StoredCheck]) -> list[CheckDefinition]:
        """Return the checks that Consul ran. Those from configuration files win."""
        loaded = self._loaded
        filed = (*(one for each in loaded.services for one in service_checks(each)), *loaded.checks)
        checks = {key: each.check for key, each in stored.items() if not each.type}
        for each in filed:
            checks[each.id or each.name] = replace(each, id=each.id or each.name)
        return list(checks.values())

    def _each(
        self, files: Mapping[str, bytes], folder: str, read: Callable[[bytes, Dropped], T]
    ) -> Iterator[T]:
        for name in _names_in(folder, files):
            dropped: list[str] = []
            with self._skipping(name):
                yield read(files[name], dropped.append)
            if dropped:
                text = "settings in a file of Consul have no effect here: file=%s settings=%s"
                logger.warning(text, self._source / name, ",".join(dropped))

    @contextmanager
    def _skipping(self, name: str) -> Iterator[None]:
        try:
            yield
        except (ValueError, RecursionError, ConfigError) as error:
            text = "a file of Consul is damaged or not supported, and is skipped: file=%s error=%s"
            logger.warning(text, self._source / name, error)


def _names_in(folder: str, files: Mapping[str, bytes]) -> list[str]:
    return [name for name in files if name.rpartition("/")[0] == folder]


def _first_state(check: CheckDefinition, report: TtlState | None) -> CheckState:
    """Consul stores only the reports for TTL checks. The other states are in the catalog."""
    if report is None or not check.ttl_ns:
        return CheckState(check_id=check.id, status=IN_CATALOG)
    return CheckState(
        check_id=check.id,
        status=report.status,
        output=report.output,
        probe=LocalCheck(check, "", FROM_API).probe,
        ran_at=min(time.time(), report.expires - check.ttl_ns / SECOND),
    )
