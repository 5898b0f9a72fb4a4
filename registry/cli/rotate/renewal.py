"""`rotate certificates`: renews the certificates of `init`, and keeps the authority's key.

1. In the directory, extend the authority if it ends soon, and renew the certificates.
2. Deploy to the servers. This must work when expired certificates have stopped the cluster, so it
   takes no lock in the cluster, and reads the servers' certificates from TLS handshakes.
3. If the authority was extended, deploy to the other agents too.

No agent has to trust a new key, so each datacenter can do this alone.
"""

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
from registry.cli.rotate.staleness import validate_gossip_key, validate_secrets_keys
from registry.cli.tls.create import AUTHORITY_DAYS
from registry.runtime.certificates import (
    certificates_in,
    chain_of,
    extended_authority,
    fingerprint_of,
    read_certificate_files,
)
from registry.values.text.goflags import switch

#: An authority is extended only in its last year, because all hosts then need the new file.
_EXTENDED_WITHIN = timedelta(days=365)

_KIND = "certificates"
_HANDSHAKE_S = 10.0
_UNCOMPARED = (
    "A server's certificate has expired, so -dir cannot be compared with the cluster. With "
    "an old copy, -deploy would erase newer keys. Leave out -deploy to copy only certificates, or "
    "add -force if this is the directory of your last rotation"
)
_OUTDATED = "has not loaded the renewed files"
_BY_HAND = f"replace the files with those of `{PROGRAM} tls cert create`, and reload the agents"


@command(
    "rotate certificates [options]",
    *FLAGS,
    switch("force", "Run -deploy without checking that -dir has the keys of the cluster."),
    http="",
)
def rotate_certificates(call: Invocation) -> None:
    """Renews the certificates of `init`, also expired ones, without a restart.

    They then last as long as their authority. If the authority has less than a year left, it is
    extended to five years, and keeps its key. Run the command once for each datacenter. If
    interrupted, run it again.
    """
    call.validate_argument_count(0)
    with open_directory(call, _KIND, _BY_HAND) as rotation:
        directory = rotation.directory
        served = _served_certificates(directory)
        _validate_issuers(directory, served)
        has_expired = any(it.not_valid_after_utc < datetime.now(UTC) for it in served.values())
        must_compare = call["deploy"] and not call["force"]  # -deploy copies the other keys too
        if must_compare and has_expired:
            raise CommandError(_UNCOMPARED)

        _extend_authority(rotation)
        rotation.write(partial(_due_files, rotation))
        if must_compare:  # only now, because the command's own certificate may have expired
            rotation.agents.until("the directory is current", partial(_validate_keys, rotation))

        _deploy(
            rotation, "all servers have their certificates", partial(_outdated_servers, rotation)
        )
        rotation.agents.until("there is a leader", partial(_missing_leader, rotation))
        if directory.rotation_file(_KIND).exists():
            _deploy(rotation, "all agents have the authority", _authority_check(rotation))
            directory.rotation_file(_KIND).unlink()
    end = directory.authority().not_valid_after_utc.date()
    print(f"The certificates are valid until {end}. Back up {directory.path} again.")
    if directory.user_folders():
        print(f"Hand over the directories in {directory.users} again, if their copies end earlier.")


def _extend_authority(rotation: Rotation) -> None:
    """Extend the authority if it is due. The rotation's file then exists until step 3 is done."""
    directory = rotation.directory
    former = directory.authority()
    is_due = former.not_valid_after_utc < datetime.now(UTC) + _EXTENDED_WITHIN
    # An unfinished `rotate ca` would not recognize the extended authority, and never remove it.
    if not is_due or directory.rotation_file("ca").exists():
        return
    key = directory.secrets().authority_key
    change = {fingerprint_of(former): extended_authority(former, key, timedelta(AUTHORITY_DAYS))}
    unfinished = {directory.rotation_file(_KIND): "{}"}
    rotation.write(lambda: unfinished | trusting_files(rotation, lambda trusted: trusted | change))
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
    """Return the certificate of each server that answers, also if it has expired."""
    served = {}
    for server in directory.cluster().servers:
        with suppress(OSError):
            text = ssl.get_server_certificate((server.address, HTTPS_PORT), timeout=_HANDSHAKE_S)
            [served[server.name]] = certificates_in(text.encode())
    return served


def _validate_issuers(directory: ClusterDirectory, served: dict[str, Certificate]) -> None:
    """Compare by signature, because an extended authority has another fingerprint."""
    path = directory.admin / SECRET_FILES.authority
    trusted = list(read_certificate_files([path]))
    for name, certificate in served.items():
        if chain_of(certificate, trusted)[-1] not in trusted:
            raise CommandError(
                f"{path} has not signed the certificate of {name}. Use the directory of the last "
                f"`{PROGRAM} rotate ca`"
            )


def _validate_keys(rotation: Rotation) -> Behind:
    agents = rotation.agents
    validate_secrets_keys(agents, rotation.hosts(only_servers=True).values())
    validate_gossip_key(agents, agents.fingerprints(), rotation.hosts().values())
    return {}


def _outdated_servers(rotation: Rotation) -> Behind:
    served = _served_certificates(rotation.directory)
    _validate_issuers(rotation.directory, served)  # a server may have started meanwhile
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


def _authority_check(rotation: Rotation) -> Callable[[], Behind]:
    """Return a function that lists the agents without the extended authority."""
    wanted = fingerprint_of(rotation.directory.authority())
    hosts = rotation.hosts()

    def error(agent: FingerprintsObject) -> str | None:
        if wanted in agent.authorities:
            return None
        return _OUTDATED if agent.node in hosts else "is not in hosts/: update its ca_file"

    return rotation.by_fingerprints(error)


def _deploy(rotation: Rotation, goal: str, check: Callable[[], Behind]) -> None:
    """Deploy once to each outdated host, and wait until `check` passes.

    Hosts that are down are left out, because a failed `-deploy` would hold up the other hosts.
    """
    deployed: set[str] = set()

    def deploy_and_check() -> Behind:
        behind = check()
        if due := {name for name, reason in behind.items() if reason == _OUTDATED} - deployed:
            rotation.deploy([rotation.directory.hosts / name for name in sorted(due)], "*.pem")
            deployed.update(due)
            behind = check()
        return behind

    rotation.agents.until(goal, deploy_and_check)
