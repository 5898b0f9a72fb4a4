"""`snapshot inspect` and `decode`: show what a snapshot file holds, without an agent."""

import json
import shutil
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, BinaryIO

import msgspec

from registry.app.snapshot_records import (
    INTERNAL,
    Content,
    SnapshotRow,
    read_rows,
    read_state,
)
from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as, file_fails_as
from registry.cli.commands.snapshot import CANNOT_OPEN, CHUNK_BYTES, verify_file
from registry.cli.file_arguments import reading
from registry.cli.output import print_json, table, warn
from registry.errors import StorageError
from registry.values.consul_report import ConsulReport
from registry.values.text.goflags import Flag, switch, unsigned

_UNREADABLE = "Error reading the state in the snapshot"
_NOT_RESTORABLE = "Warning! The file is intact, but this program cannot restore it"


@command(
    "snapshot inspect [options] FILE",
    FORMAT,
    Flag(
        "kvdepth",
        "Number of path segments to group keys by, with -kvdetails; default 2.",
        unsigned,
        2,
    ),
    switch("kvdetails", "Also show the space that keys take, by prefix."),
    Flag("kvfilter", "Only keys with this prefix, with -kvdetails.", default=""),
    http="",
    is_consuls=True,
)
def inspect(call: Invocation) -> None:
    """Verifies a snapshot file, and shows its metadata and the space that each type takes.

    It names the secrets keys that a restore needs, by the start of their SHA-256.
    For a snapshot of Consul, it also shows what a restore takes, skips and refuses.
    """
    with _verified(call.only_argument("FILE")) as (archive, meta):
        _inspect(call, archive, meta)


def _inspect(call: Invocation, archive: BinaryIO, meta: dict[str, Any]) -> None:
    is_json = call.wants_json
    # As in Consul, -kvdepth and -kvfilter imply -kvdetails.
    has_keys = call["kvdetails"] or not call.flags.given.isdisjoint(("kvdepth", "kvfilter"))
    meta = {name: meta[name] for name in ("ID", "Size", "Index", "Term", "Version")}
    if not is_json:
        print(table([[name, str(value)] for name, value in meta.items()], gap=6), flush=True)
    try:
        with _state(archive) as (rows, consul):
            types, keys, content = _measure(call, rows, has_keys=has_keys)
    except StorageError as error:
        if has_keys:
            raise CommandError(f"{_UNREADABLE}: {error}") from error
        if is_json:
            print_json({"Meta": meta})
        warn(f"{_NOT_RESTORABLE}: {error}")
        return
    if is_json:
        totals = {"TotalSize": types.sizes.total(), "TotalSizeKV": keys.sizes.total()}
        report = {"Meta": meta, "Stats": types.rows(), "StatsKV": keys.rows() or None, **totals}
        if consul is not None:
            report["Consul"] = msgspec.to_builtins(consul)
        if needed := content.keys.needed:
            report["SecretsKeys"] = [
                {"Fingerprint": key.fingerprint, "Secrets": key.secrets} for key in needed
            ]
        print_json(report)
    else:
        print(f"\n{types.text('Type')}")
        if has_keys:
            print(f"\n{keys.text('Key Name')}")
        if needed := content.keys.needed:
            print("\nA restore needs these secrets keys:", *needed, sep="\n  ")
        if consul is not None:
            print(f"\n{_report_text(consul)}", flush=True)
    if consul is not None and (refusal := consul.refusal()):
        warn(f"{_NOT_RESTORABLE}: {refusal}")


def _report_text(report: ConsulReport) -> str:
    sections = {
        "Taken": list(report.taken.items()),
        "Taken with a warning": [(str(each), each.count) for each in report.warnings],
        "Not needed": list(report.not_needed.items()),
        "Skipped": [(str(each), each.count) for each in report.skipped],
        "Refused": [(str(each), each.count) for each in report.refused],
    }
    lines = ["This is a snapshot of Consul. A restore treats its records as follows."]
    for title, rows in sections.items():
        if rows:
            lines += ["", f"{title}:", *(f"{count:>9}  {text}" for text, count in rows)]
    return "\n".join(lines)


@command("snapshot decode [options] FILE", http="", is_consuls=True)
def decode(call: Invocation) -> None:
    """Prints the content of a snapshot file, one JSON object with Type and Data per line. This
    includes the secrets of tokens, but not those of releases, which are encrypted.
    """
    with _verified(call.only_argument("FILE")) as (archive, meta):
        _print_record("SnapshotHeader", meta)
        _print_rows(archive)


def _print_rows(archive: BinaryIO) -> None:
    with fails_as(_UNREADABLE), _state(archive) as (rows, consul):
        if consul is not None and (refusal := consul.refusal()):
            raise CommandError(f"{_UNREADABLE}: {refusal}")
        for row in rows:
            if row.type != INTERNAL:
                _print_record(row.type, row.render())


def _print_record(kind: str, data: Any) -> None:
    print(json.dumps({"Data": data, "Type": kind}, separators=(",", ":")))


def saved_entries(path: str, prefix: str) -> list[Any]:
    """Return the keys below a prefix in a snapshot file, as `/v1/kv` would show them.

    Records of Consul that a restore would refuse do not matter, because keys do not depend on them.
    """
    start = prefix.encode("utf-8", "surrogateescape")
    with _verified(path) as (archive, _), fails_as(_UNREADABLE), _state(archive) as (rows, _):
        found = [row for row in rows if row.type == "KVS" and row.key.startswith(start)]
        return [row.as_entry() for row in sorted(found, key=lambda row: row.key)]


@contextmanager
def _verified(path: str) -> Iterator[tuple[BinaryIO, dict[str, Any]]]:
    """Yield the verified file at offset 0, and its metadata."""
    with ExitStack() as stack:
        with file_fails_as(CANNOT_OPEN, path):
            archive = stack.enter_context(reading(path))
            if not archive.seekable():  # a pipe can be read only once
                pipe, archive = archive, stack.enter_context(tempfile.TemporaryFile())
                shutil.copyfileobj(pipe, archive)
                archive.seek(0)
            with fails_as("Error verifying snapshot"):
                meta = verify_file(archive)
            archive.seek(0)
        yield archive, meta


@contextmanager
def _state(archive: BinaryIO) -> Iterator[tuple[Iterator[SnapshotRow], ConsulReport | None]]:
    """The rows that a restore would write, and the report if it is a snapshot of Consul."""
    with tempfile.TemporaryFile() as state:
        with file_fails_as(_UNREADABLE, tempfile.gettempdir()):
            report = read_state(archive, state)
        yield read_rows(iter(partial(state.read, CHUNK_BYTES), b"")), report


class _Usage:
    """Counts snapshot rows and their bytes, grouped by a name such as the row type."""

    def __init__(self) -> None:
        self.counts = Counter[str]()
        self.sizes = Counter[str]()

    def add(self, name: str, size_bytes: int) -> None:
        self.counts[name] += 1
        self.sizes[name] += size_bytes

    def rows(self) -> list[dict[str, Any]]:
        sizes = self.sizes.most_common()
        return [{"Name": name, "Sum": size, "Count": self.counts[name]} for name, size in sizes]

    def text(self, title: str) -> str:
        rows = [[row["Name"], str(row["Count"]), _size_text(row["Sum"])] for row in self.rows()]
        rule = ["----"] * 3
        total = ["Total", "", _size_text(self.sizes.total())]
        return table([[title, "Count", "Size"], rule, *rows, rule, total], gap=6)


def _measure(
    call: Invocation, rows: Iterator[SnapshotRow], *, has_keys: bool
) -> tuple[_Usage, _Usage, Content]:
    """Return the space used per row type and per KV prefix, and the needed encryption keys."""
    types = _Usage()
    keys = _Usage()
    content = Content()
    for row in rows:
        content.keys.add(row.table + row.key, row.value)
        types.add(row.type, row.size_bytes)
        if has_keys and row.type == "KVS" and row.name.startswith(call["kvfilter"]):
            keys.add("/".join(row.name.split("/")[: call["kvdepth"] or None]), row.size_bytes)
    return types, keys, content


def _size_text(size_bytes: int) -> str:
    for unit, shift in (("GB", 30), ("MB", 20), ("KB", 10)):
        if size_bytes >> shift:
            return f"{size_bytes / (1 << shift):.1f}".removesuffix(".0") + unit
    return f"{size_bytes}B"
