"""Converts the files of a Consul client into ours, before the agent reads any of them.

The file `taken-over` has a digest of each file that was read. It is written last, so after a crash
the next start does the same again. From then on only files that have changed are read, and a
service that was deregistered here does not come back.

If Consul has run in the directory again, it has made the catalog equal to its own files. Its
registrations then replace ours. Its keyring and tokens replace ours only if Consul has changed
them, because ours may be newer.
"""

import logging
import shutil
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from registry.agent.consul_import import digest_of, imported_digests
from registry.agent.gossip import cluster_file
from registry.agent.local.check_states import IN_CATALOG, CheckState, store_states
from registry.agent.local.definition_records import (
    cannot_run_text,
    complete_check,
    prepare_check,
    service_checks,
)
from registry.agent.local.persistence import (
    REGISTRATIONS_FILE,
    StoredCheck,
    encode_change,
    store_change,
)
from registry.agent.records import FROM_API, LocalCheck
from registry.config.data_dir import IMPORTED_FILE, MEMBERS_FILE, awaits_consul, own_directory
from registry.config.loader import LoadedConfig
from registry.config.validation_report import KeyReport, KeyStatus
from registry.errors import ConfigError, Rejected, StorageError
from registry.features.from_consul.client.consul_files import ConsulFiles, read_files
from registry.features.from_consul.client.formats import TtlState
from registry.features.from_consul.file_backups import set_aside
from registry.hooks import CheckType
from registry.plugins import Plugins
from registry.runtime.checksummed_files import crc_path, write_checksummed
from registry.runtime.private_files import make_private_directory, replace_private_file
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")


class _Pending(NamedTuple):
    """The files in Consul's directory that still have to be imported."""

    changed: dict[str, bytes]
    #: Whether Consul has run since the last import. Its registrations then replace ours.
    has_run: bool
    #: The files whose registrations are imported.
    files: dict[str, bytes]
    #: The new content of the file `taken-over`.
    digests: dict[str, str]


def _pending(source: Path, own: Path) -> _Pending | None:
    if awaits_consul(source):
        return None  # we wrote these files ourselves, for a return to Consul
    files = read_files(source)
    digests = {name: digest_of(raw) for name, raw in files.items()}
    before = imported_digests(own)
    if before is None:
        return _Pending(files, True, files, digests)
    changed = {name: raw for name, raw in files.items() if before.get(name) != digests[name]}
    if not changed:
        return None
    has_run = MEMBERS_FILE in changed
    return _Pending(changed, has_run, files if has_run else changed, before | digests)


def import_directory(
    source: Path, own: Path, loaded: LoadedConfig, types: Sequence[CheckType]
) -> None:
    """Import the new and changed files of Consul's directory `source` into our directory `own`.

    An unusable file is logged and skipped. Raises `StorageError` if the directories cannot be
    used, and `ConfigError` if gossip would lose its only key.
    """
    try:
        if (pending := _pending(source, own)) is None:
            return
        changed = ConsulFiles(source, pending.changed, types)
        consul = ConsulFiles(source, pending.files, types)
        _store_copies(own, changed.copies(loaded.config), pending.changed.get(MEMBERS_FILE))
        services = consul.services()
        checks = {
            key: replace(each, check=complete_check(each.check, loaded.config))
            for key, each in consul.checks().items()
        }
        if pending.has_run and (own / IMPORTED_FILE).exists():
            _keep_registrations(own)
        store_change(own, encode_change(services, checks), replaces=pending.has_run)
        if pending.has_run:
            reports = consul.reports()
            running = _running_checks(loaded, checks)
            store_states(own, [_first_state(each, reports.get(each.id)) for each in running])
        write_checksummed(own / IMPORTED_FILE, msgspec.json.encode(pending.digests))
    except OSError as error:
        raise StorageError(error_text(error, own)) from error
    for each in changed.findings + consul.findings:
        logger.warning("%s: %s", each.place, each.reason)
    text = "took over from Consul, whose files stay as they are: services=%d checks=%d into=%s"
    logger.info(text, len(services), len(checks), own)


def _keep_registrations(own: Path) -> None:
    """Back up our registrations before Consul's replace them, and log a warning.

    Consul may have been started here by mistake. Only the user knows which registrations are right.
    """
    file = own / REGISTRATIONS_FILE
    if kept := set_aside(own, [file, crc_path(file)], shutil.copy):
        logger.warning(
            "Consul has run here again, and its services and checks replace this agent's. If it "
            "was started by mistake, stop this agent, and copy the files in %s to %s",
            kept,
            own,
        )


def preview(loaded: LoadedConfig, plugins: Plugins) -> list[KeyReport]:
    """Return what the next start would import from Consul, and what not. Consul may still run.

    The data directory must be Consul's. The verdict is `FAILS` for a service that would be lost,
    and for a check that would not run.
    """
    source = Path(loaded.config.data_dir)
    own = own_directory(loaded.config.data_dir)
    try:
        if (pending := _pending(source, own)) is None:
            return []
        changed = ConsulFiles(source, pending.changed, plugins.check_types())
        changed.copies(loaded.config)
    except OSError as error:
        return [KeyReport(KeyStatus.FAILS_HERE, "data_dir", error_text(error, own), str(source))]
    except (ConfigError, StorageError) as error:
        return [KeyReport(KeyStatus.FAILS, "data_dir", str(error), str(source))]
    consul = ConsulFiles(source, pending.files, plugins.check_types())
    services = consul.services()
    checks = consul.checks()
    consul.reports()
    counts = f"takeover from Consul (services: {len(services)}, checks: {len(checks)})"
    return [
        KeyReport(KeyStatus.WORKS, counts, place=str(source)),
        *changed.findings,
        *consul.findings,
        *_refused_checks(loaded, plugins, checks),
    ]


def _refused_checks(
    loaded: LoadedConfig, plugins: Plugins, checks: Mapping[str, StoredCheck]
) -> Iterator[KeyReport]:
    """Yield a finding for each valid check that this configuration does not let run."""
    config = loaded.config
    filed = _filed_checks(loaded)
    for key, each in checks.items():
        if each.type or key in filed:
            continue
        try:
            prepare_check(complete_check(each.check, config), FROM_API, config, plugins.check_type)
        except (Rejected, ConfigError) as error:
            text = f"check {key}: {cannot_run_text(error)}"
            yield KeyReport(KeyStatus.FAILS, f"check {key}", text, config.data_dir)


def error_text(error: OSError, own: Path) -> str:
    reason = error.strerror or error
    text = f"cannot take over Consul's data directory: {error.filename or own}: {reason}"
    if isinstance(error, PermissionError):
        return f"{text}; run this as the user that runs Consul"
    return text


def _store_copies(own: Path, copies: Mapping[str, bytes], members: bytes | None) -> None:
    make_private_directory((own / MEMBERS_FILE).parent)
    for name, content in copies.items():
        write_checksummed(own / name, content)
    if members is not None:
        # Forget the cluster id: Consul ignores it, and may have moved this agent to other servers.
        cluster = own / cluster_file.FILE_NAME
        crc_path(cluster).unlink(missing_ok=True)
        cluster.unlink(missing_ok=True)
        replace_private_file(own / MEMBERS_FILE, members)


def _filed_checks(loaded: LoadedConfig) -> dict[str, CheckDefinition]:
    filed = (*(one for each in loaded.services for one in service_checks(each)), *loaded.checks)
    return {each.id or each.name: replace(each, id=each.id or each.name) for each in filed}


def _running_checks(
    loaded: LoadedConfig, stored: Mapping[str, StoredCheck]
) -> list[CheckDefinition]:
    """Return the checks that Consul ran. A check in a configuration file overrides a stored one."""
    checks = {key: each.check for key, each in stored.items() if not each.type}
    return list((checks | _filed_checks(loaded)).values())


def _first_state(check: CheckDefinition, report: TtlState | None) -> CheckState:
    """Return a check's initial state. Consul's files have it only for TTL checks."""
    if report is None or not check.ttl_ns:
        return CheckState(check_id=check.id, status=IN_CATALOG)
    return CheckState(
        check_id=check.id,
        status=report.status,
        output=report.output,
        probe=LocalCheck(check, "", FROM_API).probe,
        ran_at=min(time.time(), report.expires - check.ttl_ns / SECOND),
    )
