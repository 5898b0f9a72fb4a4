"""`rotate certificates`: renews the certificates of `init`, and keeps the authority's key.

Nobody has to trust a new key, so each datacenter can do this alone. It must also work when expired
certificates have stopped the cluster. So it takes no lock in the cluster, and deploys only
certificates, because it cannot check whether the other files are outdated. It stores no progress:
each run renews what is due, and deploys what the agents lack.
"""

from __future__ import annotations

import shutil
import ssl
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from cryptography.x509 import Certificate

from registry.api_objects.keys import FingerprintsObject
from registry.cli.command import PROGRAM, CommandError, Invocation, command
from registry.cli.init.cluster import HTTPS_PORT
from registry.cli.init.directory import SECRET_FILES, ClusterDirectory, read_certificate
from registry.cli.output import warn
from registry.cli.responses import decode
from registry.cli.rotate.agents import Behind
from registry.cli.rotate.authority import renewed_files, trusting_files
from registry.cli.rotate.rotation import FLAGS, Rotation, open_directory
from registry.cli.tls.create import AUTHORITY_DAYS
from registry.runtime.certificates import (
    certificates_in,
    chain_of,
    extended_authority,
    fingerprint_of,
    read_certificate_files,
)

#: An authority is extended only in its last year, because all hosts then need the new file.
_EXTENDED_WITHIN = timedelta(days=365)

_HANDSHAKE_S = 10.0
_DEPLOYED_FILES = ("ca.pem", "server.pem", "server-key.pem")
_OUTDATED = "has not loaded the renewed files"
_BY_HAND = f"replace the files with those of `{PROGRAM} tls cert create`, and reload the agents"


@command("rotate certificates [options]", *FLAGS, http="")
def rotate_certificates(call: Invocation) -> None:
    """Renews the certificates of `init`, also expired ones, without a restart.

    They then last as long as their authority. If the authority has less than a year left, it is
    extended to five years, and keeps its key. Run the command once for each datacenter. If
    interrupted, run it again.
    """
    call.validate_argument_count(0)
    with open_directory(call, "certificates", _BY_HAND) as rotation:
        directory = rotation.directory
        _served_certificates(directory)  # refuses an outdated directory before any file changes
        _extend_authority(rotation)
        rotation.write(partial(_due_files, rotation))
        servers = partial(_outdated_servers, rotation)
        _deploy_until(rotation, "all servers have their certificates", servers)
        rotation.agents.until("there is a leader", partial(_missing_leader, rotation))
        _deploy_authority(rotation)
    end = directory.authority().not_valid_after_utc.date()
    print(f"The certificates are valid until {end}. Back up {directory.path} again.")


def _extend_authority(rotation: Rotation) -> None:
    directory = rotation.directory
    former = directory.authority()
    is_due = former.not_valid_after_utc < datetime.now(UTC) + _EXTENDED_WITHIN
    # An unfinished `rotate ca` would not recognize the extended authority, and never remove it.
    if not is_due or directory.rotation_file("ca").exists():
        return
    key = directory.secrets().authority_key
    change = {fingerprint_of(former): extended_authority(former, key, timedelta(AUTHORITY_DAYS))}
    rotation.write(partial(trusting_files, rotation, lambda trusted: trusted | change))
    warn(
        "The authority is extended. Other clients of the HTTPS API, such as Prometheus, need the "
        f"new {directory.admin / SECRET_FILES.authority}: their copy is valid only until "
        f"{former.not_valid_after_utc.date()}."
    )


def _due_files(rotation: Rotation) -> dict[Path, str]:
    """Return new keys and certificates in place of those that end before their authority."""
    secrets = rotation.directory.secrets()
    end = rotation.directory.authority().not_valid_after_utc
    paths = rotation.certificate_paths()
    due = [each for each in paths if read_certificate(each).not_valid_after_utc < end]
    return renewed_files(due, secrets.authority, secrets.authority_key)


def _served_certificates(directory: ClusterDirectory) -> dict[str, Certificate]:
    """Return the certificate of each server that answers, also if it has expired.

    Raises `CommandError` if none of the directory's authorities has signed it.
    """
    path = directory.admin / SECRET_FILES.authority
    trusted = list(read_certificate_files([path]))
    served = {}
    for server in directory.cluster().servers:
        with suppress(OSError):
            text = ssl.get_server_certificate((server.address, HTTPS_PORT), timeout=_HANDSHAKE_S)
            [served[server.name]] = certificates_in(text.encode())
    for name, certificate in served.items():
        if chain_of(certificate, trusted)[-1] not in trusted:
            raise CommandError(
                f"{path} has not signed the certificate of {name}. Use the directory of the last "
                f"`{PROGRAM} rotate ca`"
            )
    return served


def _outdated_servers(rotation: Rotation) -> Behind:
    served = _served_certificates(rotation.directory)
    behind = {}
    for name, folder in rotation.hosts(only_servers=True).items():
        if name not in served:
            behind[name] = f"does not answer on port {HTTPS_PORT}"
        elif served[name] != read_certificate(folder / "server.pem"):
            behind[name] = _OUTDATED
    return behind


def _missing_leader(rotation: Rotation) -> Behind:
    leader = decode(rotation.agents.ask("GET", "/v1/status/leader"), str)
    return {} if leader else {"the cluster": "has no leader"}


def _deploy_authority(rotation: Rotation) -> None:
    """If this run or an earlier run has extended the authority, bring it to all agents."""
    authority = rotation.directory.authority()
    if (authority.not_valid_after_utc - authority.not_valid_before_utc).days <= AUTHORITY_DAYS:
        return
    wanted = fingerprint_of(authority)
    hosts = rotation.hosts()

    def error(agent: FingerprintsObject) -> str | None:
        if wanted in agent.authorities:
            return None
        return _OUTDATED if agent.node in hosts else "is not in hosts/: update its ca_file"

    _deploy_until(rotation, "all agents have the authority", rotation.by_fingerprints(error))


def _deploy_until(rotation: Rotation, goal: str, check: Callable[[], Behind]) -> None:
    """Like `Agents.until`, but deploy the certificates once to each outdated host."""
    outbox = rotation.directory.admin / "renewed"
    deployed: set[str] = set()

    def deploy_and_check() -> Behind:
        behind = check()
        due = sorted(name for name in behind.keys() - deployed if behind[name] == _OUTDATED)
        if not due:
            return behind
        outbox.mkdir(mode=0o700, exist_ok=True)
        for name in due:
            _copy_certificates(rotation.directory.hosts / name, outbox / name)
        rotation.deploy([outbox / name for name in due])
        deployed.update(due)
        return check()

    rotation.agents.until(goal, deploy_and_check)
    shutil.rmtree(outbox, ignore_errors=True)


def _copy_certificates(source: Path, target: Path) -> None:
    target.mkdir(mode=0o700, exist_ok=True)
    for name in _DEPLOYED_FILES:
        if (source / name).exists():
            shutil.copy(source / name, target)
