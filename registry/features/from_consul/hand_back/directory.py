"""Writes Consul's files into the data directory. All functions block, and raise `OSError`.

If Consul never ran in the directory, our own files are at its top level. Both programs then share
the files that have the same format. Our files move to a subdirectory at our first start after
Consul has run.
"""

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from registry.agent import identity
from registry.agent.acl import tokens
from registry.agent.consul_import import digest_of
from registry.agent.files.protections import PROTECTIONS_FILE
from registry.config.data_dir import (
    CANARY_FILE,
    CANARY_ID,
    HANDED_BACK_FILE,
    IMPORTED_FILE,
    LAYOUT_FILE,
    MEMBERS_FILE,
    SUBDIRECTORY,
    own_directory,
)
from registry.errors import Corrupt, StorageError
from registry.features.from_consul.client.consul_files import read_files
from registry.features.from_consul.client.formats import CHECKS, SERVICES, STATES
from registry.features.from_consul.file_backups import set_aside
from registry.runtime.checksummed_files import crc_path, write_checksummed
from registry.runtime.private_files import (
    make_private_directory,
    open_private,
    replace_private_file,
    sync_directory,
)
from registry.state.backup.consul.versions import Version

#: The files that have the same name and format in both programs.
_SHARED = (
    identity.FILE_NAME,
    tokens.FILE_NAME,
    MEMBERS_FILE,
    "serf/local.keyring",
    "serf/remote.keyring",
    "serf/remote.snapshot",
)

#: The files that only the registry uses. They are listed by name,
#: because the directory may also contain the user's files.
_OWN = (
    "auto_encrypt",
    "check-states",
    "cluster-id",
    "cluster-id.crc",
    "handled-events",
    "last-good-files",
    "last-servers",
    "plugins",
    "registrations",
    "registrations.crc",
    "serf/federated",
    "store",
    "views",
)

#: Files left from Consul's last run, which are moved away before new ones are written. With an old
#: `server_metadata.json`, a Consul server refuses to start after `server_rejoin_age_max`.
_OUTDATED = (SERVICES, CHECKS, "server_metadata.json")

#: A copy of `HANDED_BACK_FILE` in our own directory. It records that Consul has run on the files
#: that we wrote for it.
_USED_FILE = "consul-has-run"

#: A dangling symlink that exists while a client's files are incomplete. Consul fails to read it,
#: and so refuses to start.
_UNFINISHED = f"{SERVICES}/unfinished-start-the-registry-again"

_CANARY = {"Check": {"CheckID": CANARY_ID, "ServiceID": CANARY_ID}, "Source": "remote"}


class Handover(msgspec.Struct, frozen=True):
    """The content of `HANDED_BACK_FILE`, which marks a directory as prepared for Consul."""

    #: The oldest version of Consul that can read the files.
    version: Version
    #: The Raft index at which writes were frozen; 0 on a client.
    index: int = 0


def stored_handover(data_dir: Path) -> Handover:
    """Read `HANDED_BACK_FILE`, if it exists. Raises `Corrupt` as well as `OSError`."""
    path = data_dir / HANDED_BACK_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=Handover)
    except ValueError as error:
        raise Corrupt(f"{path} is corrupt; write Consul's files again, or undo that") from error


def was_used(data_dir: Path, index: int) -> bool:
    """Whether Consul has run on the files that were written for the freeze at `index`."""
    try:
        content = (data_dir / SUBDIRECTORY / _USED_FILE).read_bytes()
        return msgspec.json.decode(content, type=Handover).index == index
    except FileNotFoundError:
        return False
    except ValueError:
        return True


def forget_use(data_dir: Path) -> None:
    (data_dir / SUBDIRECTORY / _USED_FILE).unlink(missing_ok=True)


def begin(data_dir: Path, handover: Handover) -> None:
    """Mark the directory as handed back, and set Consul's old files aside. Safe to repeat."""
    if is_first := not (data_dir / HANDED_BACK_FILE).exists():
        set_aside(data_dir, (data_dir / name for name in _OUTDATED))
        if own_directory(data_dir) != data_dir:
            set_aside(data_dir, (data_dir / name for name in _SHARED), shutil.copy)
    for folder in (SERVICES, CHECKS, STATES, "serf"):
        make_private_directory(data_dir / folder)
    if is_first and not handover.index:  # on a server, `BARRIER` keeps Consul from starting
        (data_dir / _UNFINISHED).symlink_to("nowhere")
        sync_directory(data_dir / SERVICES)
    write_files(data_dir, {CANARY_FILE: msgspec.json.encode(_CANARY)})
    # Consul deletes the canary file when it starts, so `HANDED_BACK_FILE` without it means that
    # Consul has run. The canary must therefore reach the disk first.
    sync_directory(data_dir)
    write_files(data_dir, {HANDED_BACK_FILE: msgspec.json.encode(handover)})


def finish(data_dir: Path) -> None:
    (data_dir / _UNFINISHED).unlink(missing_ok=True)
    sync_directory(data_dir / SERVICES)


def shared_files(data_dir: Path) -> dict[str, bytes]:
    """Read the `_SHARED` files that must be copied from our subdirectory for Consul.

    Returns nothing if we use the top level of `data_dir`, where Consul finds them anyway.
    """
    own = own_directory(data_dir)
    found = {}
    for name in _SHARED if own != data_dir else ():
        with suppress(FileNotFoundError):
            found[name] = (own / name).read_bytes()
    return found


def write_registrations(data_dir: Path, files: Mapping[str, bytes]) -> None:
    """Write these files of services and checks, and remove all others.

    A failed start of Consul may have left a copy of a file under another name. If that copy stayed,
    Consul would delete both files.
    """
    write_files(data_dir, files)
    for name in read_files(data_dir).keys() - files.keys():
        if name.rpartition("/")[0] in (SERVICES, CHECKS):
            (data_dir / name).unlink()


def write_files(data_dir: Path, files: Mapping[str, bytes]) -> None:
    """Replace each file atomically. All but the states of checks are durable on return."""
    # Put the temporary file directly in `data_dir`, because Consul loads every file in `checks`.
    scratch = data_dir / f"{HANDED_BACK_FILE}.tmp"
    folders = set()
    for name, content in files.items():
        with open(scratch, "wb", opener=open_private) as file:
            file.write(content)
            if not name.startswith(STATES):
                file.flush()
                os.fsync(file.fileno())
                folders.add((data_dir / name).parent)
        scratch.replace(data_dir / name)
    for folder in folders:
        sync_directory(folder)


def undo(data_dir: Path) -> None:
    """Cancel a hand-back. The files written for Consul stay, but will not be imported again."""
    if (own := own_directory(data_dir)) != data_dir:
        digests = {name: digest_of(raw) for name, raw in read_files(data_dir).items()}
        write_checksummed(own / IMPORTED_FILE, msgspec.json.encode(digests))
    (data_dir / HANDED_BACK_FILE).unlink(missing_ok=True)
    sync_directory(data_dir)
    (data_dir / CANARY_FILE).unlink(missing_ok=True)


def take_back(data_dir: Path) -> None:
    """After Consul has run, prepare the directory so that Consul's files are imported again.

    `HANDED_BACK_FILE` is removed last, so after a crash the next start does the same again. Raises
    `StorageError`.
    """
    own = data_dir / SUBDIRECTORY
    try:
        make_private_directory(own)
        if (data_dir / LAYOUT_FILE).exists():
            _move_own_files(data_dir, own)
        for directory in (data_dir, own):  # Consul may have run with other settings
            (directory / PROTECTIONS_FILE).unlink(missing_ok=True)
        crc_path(own / IMPORTED_FILE).unlink(missing_ok=True)
        (own / IMPORTED_FILE).unlink(missing_ok=True)
        replace_private_file(own / _USED_FILE, (data_dir / HANDED_BACK_FILE).read_bytes())
        sync_directory(own)
        (data_dir / HANDED_BACK_FILE).unlink()
        sync_directory(data_dir)
    except OSError as error:
        raise StorageError(f"cannot take over Consul's data directory: {error}") from error


def _move_own_files(data_dir: Path, own: Path) -> None:
    for name in _SHARED:
        crc_path(data_dir / name).unlink(missing_ok=True)
    make_private_directory(own / "serf")
    for name in (*_OWN, LAYOUT_FILE):
        with suppress(FileNotFoundError):
            (data_dir / name).rename(own / name)
            sync_directory(data_dir)
