"""Compares the files in `hosts/` with the keys that the cluster uses.

A rotation deploys all files of a host. If it ran in an outdated copy of the directory, it would put
back other keys that have been rotated since, and could erase the only key for the secrets.
"""

import re
from base64 import b64decode
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from registry.api_objects.keys import FingerprintsObject
from registry.cli.command import PROGRAM, CommandError
from registry.cli.init.directory import read_json, read_text
from registry.cli.rotate.agents import Agents
from registry.runtime.certificates import by_fingerprint, lifetime_of, read_certificate_files
from registry.runtime.key_files import read_keys
from registry.runtime.wall_clock import now_ms
from registry.values.encryption.fingerprints import fingerprint
from registry.values.text.times import time_text


def validate_secrets_keys(agents: Agents, servers: Iterable[Path]) -> None:
    report = agents.secrets_keys()
    loaded = {key for each in report.servers for key in each.loaded}
    used = {each.encrypts for each in report.servers}
    used |= {each.fingerprint for each in report.needed}
    if not any(each.error for each in report.servers):
        # Ignore keys that no server has loaded: deploying our files cannot erase them.
        used &= loaded
    # Leave out the keys of a key service, which are not in files.
    used = {each for each in used if re.fullmatch("[0-9a-f]+", each)}
    for path in (each / "secrets.keys" for each in servers):
        keys = {each.hex() for each in read_keys(str(path))}
        if lacking := ", ".join(sorted(used - keys)):
            raise _stale(path, f"the secrets key {lacking}")


def validate_authority(answers: Iterable[FingerprintsObject], hosts: Iterable[Path]) -> None:
    issuers = {each.issuer for each in answers if each.answered} - {""}
    for folder in hosts:
        if issuers - by_fingerprint(read_text(folder / "ca.pem")).keys():
            raise _stale(folder / "ca.pem", "the authority")


def validate_gossip_key(
    agents: Agents, answers: Iterable[FingerprintsObject], hosts: Iterable[Path]
) -> None:
    in_files = {each.gossip_key for each in answers if each.answered} - {""}
    changing: dict[str, Path] = {}
    for folder in hosts:
        key, path = agent_config(folder).get("encrypt", ""), folder / "agent.json"
        with suppress(ValueError, TypeError):  # an invalid key is reported below
            if in_files <= {fingerprint(b64decode(key))}:
                continue
        changing[str(key)] = path
    # Check a gossip key against the keyrings only if it differs from the agents' `encrypt`. An
    # unchanged key may be in no keyring, after a rotation in another datacenter.
    if changing:
        pools = agents.keyrings({"local-only": "true"})
        for key, path in changing.items():
            if not any(key in pool.keys for pool in pools):
                raise _stale(path, "the gossip key")


def validate_lifetimes(files: Iterable[Path]) -> None:
    for certificate, path in read_certificate_files(files).items():
        from_ms, until_ms = (1000 * each for each in lifetime_of(certificate))
        if not from_ms <= now_ms() < until_ms:
            raise CommandError(
                f"{path} is valid only from {time_text(from_ms)} to {time_text(until_ms)}. If this "
                f"machine's clock is right, first run `{PROGRAM} rotate certificates`"
            )


def agent_config(folder: Path) -> dict[str, Any]:
    return read_json(folder / "agent.json", dict[str, Any])


def _stale(path: Path, what: str) -> CommandError:
    return CommandError(
        f"{path} lacks {what} that the cluster uses, so do not deploy it. Use the directory of "
        "the last rotation, or update this one from the hosts"
    )
