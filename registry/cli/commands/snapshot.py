"""`snapshot`: saves the state of the servers to a file, and restores it.

The file is a gzip-compressed tar archive with `meta.json`, `state.bin` and their hashes. This
command verifies it when saving, and the server verifies it before replacing the state.
"""

import hashlib
import json
import os
import sys
import tarfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

from registry.api_objects.steering import DrainObject
from registry.cli.command import CommandError, Invocation, command, fails_as, file_fails_as
from registry.cli.file_arguments import is_stdout, is_stream, reading, writing
from registry.cli.on_call.out_of_service import DRAINS_PATH, read_for_hint, summary
from registry.cli.output import warn
from registry.cli.responses import decode
from registry.errors import Corrupt
from registry.runtime.tar_files import NO_ARCHIVE, READ_BYTES_MAX, TAR_ERRORS, open_tar, tar_reason
from registry.values.text.goflags import Flag, switch
from registry.values.text.quote import quote

CHUNK_BYTES = READ_BYTES_MAX

#: How often a restore reports its progress. Most restores finish before the first report.
PROGRESS_INTERVAL_S = 5.0

#: The size of the smallest gzip header. Source: RFC 1952, section 2.3.
_GZIP_HEAD_BYTES = 10

_HASHED = ("meta.json", "state.bin")

CANNOT_OPEN = "Error opening snapshot file"
_CANNOT_WRITE = "Error writing unverified snapshot file"

#: The values that -append-filename accepts, in their order in the file name.
_NAME_PARTS = ("version", "dc", "node", "status")


@command(
    "snapshot save [options] FILE",
    Flag(
        "append-filename",
        f"Add the agent's {','.join(_NAME_PARTS)}, or some of them, to the name.",
        default="",
    ),
    Flag("consul-version", "Save in the format of this Consul, such as 1.8.4.", default=""),
    is_consuls=True,
)
def save(call: Invocation) -> None:
    """Saves the whole replicated state to a file: keys, catalog, sessions, queries and more.

    $ registry snapshot save backup.snap

    With - as FILE, the snapshot goes to standard output once it is verified.
    A file for Consul is not a complete backup. The command names what it lacks.
    """
    name = call.only_argument("FILE")
    if not (path := Path(name)).name:
        raise CommandError("Error! FILE needs a file's name, such as backup.snap")
    with file_fails_as(_CANNOT_WRITE, name):
        if call["append-filename"]:
            if is_stream(name):
                raise CommandError(f"Error! -append-filename needs a regular file, not {name}")
            name = str(path.with_stem("-".join((path.stem, *_name_parts(call)))))
        messages = sys.stderr if is_stdout(name) else sys.stdout
        with writing(name) as file:
            _download(call, file)
            with fails_as("Error verifying snapshot file"):
                meta = verify_file(file)
    if server := meta.get("StaleServer"):
        warn(
            f"Warning! No leader answered, so this is the state of the server {server}. "
            "It may lack the latest writes."
        )
    if "Report" in meta:
        _warn_of_losses(meta["Report"])
    print(f"Saved and verified snapshot to index {meta['Index']}", file=messages)


def _warn_of_losses(given: Any) -> None:
    # Imported here, so that other commands start faster.
    from registry.values.consul_report import ConsulReport

    report = decode(given, ConsulReport)
    for title, findings in ("Not saved", report.skipped), ("Saved with a limit", report.warnings):
        for each in findings:
            warn(f"Warning! {title}: {each.count} {each}")


def _name_parts(call: Invocation) -> list[str]:
    wanted = {part.strip() for part in call["append-filename"].split(",")}
    if not wanted <= {*_NAME_PARTS}:
        raise CommandError(f"Error! -append-filename takes only {', '.join(_NAME_PARTS)}")
    facts = call.agent_facts()
    config = facts["Config"]
    is_leader = facts["Stats"]["consul"].get("leader") == "true"
    values = {
        "version": config["Version"],
        "dc": call["datacenter"] or config["Datacenter"],
        "node": config["NodeName"],
        "status": "leader" if is_leader else "follower",
    }
    return [values[part].replace("/", "_") for part in _NAME_PARTS if part in wanted]


def _download(call: Invocation, file: BinaryIO) -> None:
    version = call["consul-version"]
    path, query = ("/v1/snapshot/consul", {"version": version}) if version else ("/v1/snapshot", {})
    with fails_as("Error saving snapshot"):
        file.writelines(call.client.stream(path, query))
    file.seek(0)


@command(
    "snapshot restore [options] FILE",
    switch("allow-low-disk", "Restore even if a server seems to lack the disk space."),
    switch("allow-missing-keys", "Restore even if a server lacks a key that the secrets need."),
    is_consuls=True,
    shown_by="timeline",
)
def restore(call: Invocation) -> None:
    """Replaces the replicated state with that of a snapshot file. All changes since the file
    was saved are lost. It names the drains that end or return. FILE may be - for standard input.

    The file may be a snapshot of Consul. `snapshot inspect` shows what is imported.
    """
    path = call.only_argument("FILE")
    with (
        file_fails_as(CANNOT_OPEN, path),
        reading(path) as file,
        fails_as("Error restoring snapshot"),
        _progress(file),
    ):
        before = read_for_hint(call, DRAINS_PATH, list[DrainObject], stale=True)
        parameters = {name: call[name] for name in ("allow-low-disk", "allow-missing-keys")}
        call.client.put("/v1/snapshot", parameters, body=file)
    print("Restored snapshot")
    _warn_of_drains(before or [], read_for_hint(call, DRAINS_PATH, list[DrainObject], stale=False))


def _warn_of_drains(before: list[DrainObject], after: list[DrainObject] | None) -> None:
    """Warn about drains that the restore has ended or brought back. Agents do not resync drains."""
    old, new = ({summary(each) for each in it} for it in (before, after or ()))
    # The drains cannot be read if the restore has removed our token.
    ended = "may have ended" if after is None else "has ended"
    for verb, changed in (ended, old - new), ("has brought back", new - old):
        for text in sorted(changed):
            warn(f"Warning! The restore {verb} the drain of {text}")


@contextmanager
def _progress(file: BinaryIO) -> Iterator[None]:
    """Print the progress of a long restore on standard error."""
    # A pipe has neither a size nor a position.
    size = os.fstat(file.fileno()).st_size if file.seekable() else 0
    began = time.monotonic()
    over = threading.Event()

    def follow() -> None:
        while not over.wait(PROGRESS_INTERVAL_S):
            say_progress(progress_text(file.tell() if size else 0, size, time.monotonic() - began))

    following = threading.Thread(target=follow, daemon=True)
    following.start()
    try:
        yield
    finally:
        over.set()
        following.join()


def progress_text(sent_bytes: int, size_bytes: int, seconds: float) -> str:
    if sent_bytes < size_bytes:
        return f"Sent {sent_bytes * 100 // size_bytes} % of the snapshot after {seconds:.0f} s"
    return f"The servers are restoring the snapshot; {seconds:.0f} s so far"


def say_progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def verify(path: Path) -> dict[str, Any]:
    """Verify the hashes of a snapshot and return its metadata. Raises `Corrupt` or `OSError`."""
    with path.open("rb") as file:
        return verify_file(file)


def verify_file(file: BinaryIO) -> dict[str, Any]:
    head = file.read(_GZIP_HEAD_BYTES)
    if len(head) < _GZIP_HEAD_BYTES or not head.startswith(b"\x1f\x8b"):
        raise Corrupt(f"failed to decompress snapshot: gzip: {NO_ARCHIVE}")
    file.seek(0)
    try:
        with open_tar(file) as archive:
            texts, sums = _read(archive)
    except TAR_ERRORS as error:
        raise Corrupt(f"failed to decompress snapshot: gzip: {tar_reason(error)}") from error
    for name in _HASHED:
        listed = f"{sums.get(name)}  {name}"
        if name not in sums or listed not in texts.get("SHA256SUMS", "").splitlines():
            raise Corrupt(f'hash check failed for "{name}"')
    return _meta(texts["meta.json"])


def _meta(text: str) -> dict[str, Any]:
    try:
        meta = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise Corrupt("failed to decode meta.json: it is not JSON") from error
    if not isinstance(meta, dict) or meta.get("Version") != 1:
        raise Corrupt("unsupported snapshot version")
    if missing := {"ID", "Size", "Index", "Term"} - meta.keys():
        raise Corrupt(f"meta.json has no {', '.join(sorted(missing))}")
    return meta


def _read(archive: tarfile.TarFile) -> tuple[dict[str, str], dict[str, str]]:
    """The text of the small files in the archive, and the hash of each file."""
    texts = {}
    sums = {}
    for entry in archive:
        content = archive.extractfile(entry) if entry.isreg() else None
        if content is None or (entry.name != "state.bin" and entry.size > CHUNK_BYTES):
            raise Corrupt(f"unexpected file {quote(entry.name[:200])} in snapshot")
        whole = hashlib.sha256()
        text = b""
        while chunk := content.read(CHUNK_BYTES):
            whole.update(chunk)
            if entry.name != "state.bin":
                text += chunk
        texts[entry.name], sums[entry.name] = text.decode("utf-8", "replace"), whole.hexdigest()
    return texts, sums
