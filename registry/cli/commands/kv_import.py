"""`kv import`: writes the output of `kv export`, many keys at a time.

The whole file is validated first. If the agent refuses a key, the keys before it stay written.
"""

from __future__ import annotations

import base64
import json
import re
import sys
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from registry.cli.command import CommandError, Invocation, command, read_data
from registry.cli.commands.kv import decode_base64, write
from registry.cli.output import warn
from registry.client import ApiError
from registry.errors import RegistryError

#: The default limits of a transaction. If an agent has lower limits, it refuses the transaction,
#: and the keys are written one by one.
_KEYS_MAX = 64
_BODY_BYTES_MAX = 512 * 1024

#: The number of keys from which progress is shown.
_PROGRESS_KEYS_MIN = 100

#: A single surrogate, which is possible in JSON but not in UTF-8.
_HALF_LETTER = re.compile("[\ud800-\udfff]")

_JSON_TYPES = {bool: "bool", int: "number", float: "number", str: "string", list: "array"}


class _Entry(NamedTuple):
    key: str
    flags: int
    value: bytes
    secret: bool


@command("kv import [options] DATA")
def import_(call: Invocation) -> None:
    """Imports the output of `kv export`. Invalid data is refused as a whole. DATA is the JSON
    itself, @FILE, or - for standard input.
    """
    if not call.arguments:
        raise CommandError("Error! Missing DATA argument")
    if len(call.arguments) > 1:
        raise CommandError(f"Error! Too many arguments (expected 1, got {len(call.arguments)})")
    if not call.arguments[0]:
        raise CommandError("Error! Empty DATA argument")
    entries = [_validated(raw) for raw in _parse(read_data(call.arguments[0]))]
    for entry in entries:
        if entry.secret and not entry.value:
            warn(f"Warning! Skipped a secret that was exported without its value: {entry.key}")
    entries = [entry for entry in entries if entry.value or not entry.secret]
    progress = _Progress(len(entries))
    for batch, operations in _batches(entries):
        if len(batch) == 1 or not _write_together(call, operations):
            _write_singly(call, batch, progress)
        else:
            progress.wrote([entry.key for entry in batch])


def _validated(raw: dict[str, Any]) -> _Entry:
    """Convert and validate an entry. Raises `CommandError` if every agent would refuse it."""
    key, value = _HALF_LETTER.sub("\ufffd", raw["key"]), raw["value"]
    data, problem = decode_base64(value.encode())
    if problem:
        raise CommandError(f"Error base 64 decoding value for key {key}: {problem}")
    if not key:
        raise CommandError(f"{_failure(key)}: Missing key name")
    if key.startswith("/"):
        raise CommandError(f"{_failure(key)}: Invalid key. Key must not begin with a '/': {key}")
    return _Entry(key, raw["flags"], data, raw["secret"])


def _batches(entries: Sequence[_Entry]) -> Iterator[tuple[list[_Entry], list[bytes]]]:
    """Split the entries into transactions: the entries, and their operations as JSON."""
    batch: list[_Entry] = []
    operations: list[bytes] = []
    size = 0
    for entry in entries:
        operation = _operation(entry)
        if batch and (len(batch) == _KEYS_MAX or size + len(operation) > _BODY_BYTES_MAX):
            yield batch, operations
            batch, operations, size = [], [], 0
        batch.append(entry)
        operations.append(operation)
        size += len(operation) + 2  # for a comma or the brackets
    if batch:
        yield batch, operations


def _operation(entry: _Entry) -> bytes:
    value = base64.b64encode(entry.value).decode()
    fields = {"Verb": "set", "Key": entry.key, "Flags": entry.flags, "Value": value}
    if entry.secret:
        fields["Secret"] = True
    return json.dumps({"KV": fields}).encode()


def _write_together(call: Invocation, operations: list[bytes]) -> bool:
    """Write all keys in one transaction. Returns False, with nothing written, if it is refused."""
    try:
        call.client.put("/v1/txn", body=b"[%b]" % b",".join(operations))
    except RegistryError as problem:
        if isinstance(problem, ApiError) and not problem.is_transient:
            return False
        raise CommandError(f"Error! Failed writing data: {problem}") from problem
    return True


def _write_singly(call: Invocation, batch: Sequence[_Entry], progress: _Progress) -> None:
    """Write the keys one by one, so that an error names its key."""
    for entry in batch:
        parameters = {"flags": entry.flags or None, "secret": entry.secret}
        write(call, entry.key, entry.value, parameters, _failure(entry.key))
        progress.wrote([entry.key])


def _failure(key: str) -> str:
    return f"Error! Failed writing data for key {key}"


class _Progress:
    """Prints a line for each key. On a terminal, a progress line follows."""

    def __init__(self, total: int) -> None:
        self._done, self._total = 0, total
        self._is_shown = total >= _PROGRESS_KEYS_MIN and sys.stderr.isatty()

    def wrote(self, keys: Sequence[str]) -> None:
        if self._is_shown:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
        for key in keys:
            print(f"Imported: {key}")
        self._done += len(keys)
        if self._is_shown:
            sys.stdout.flush()
            end = "\n" if self._done == self._total else ""
            text = f"{self._done * 100 // self._total} % ({self._done} of {self._total} keys)"
            print(text, end=end, file=sys.stderr, flush=True)


def _parse(data: bytes) -> list[dict[str, Any]]:
    try:
        text = data.decode("utf-8", "replace")
        raw = json.loads(text)
    except json.JSONDecodeError as problem:
        what = f"invalid character: {problem}"
        if problem.pos >= len(text.rstrip()):
            what = "unexpected end of JSON input"
        raise CommandError(f"Cannot unmarshal data: {what}") from problem
    if not isinstance(raw, list | None):
        raise _type_error("", "[]*impexp.Entry", raw)
    return [_import_entry(entry) for entry in raw or []]


def _import_entry(raw: Any) -> dict[str, Any]:
    """Read an entry: field names in any letter case, and defaults for missing or null fields."""
    if not isinstance(raw, dict):
        raise _type_error("", "impexp.Entry", raw)
    entry: dict[str, Any] = {"key": "", "flags": 0, "value": "", "secret": False}
    for given, value in raw.items():
        name = given.lower()
        if name not in entry or value is None:
            continue
        is_number = type(value) is int and 0 <= value < 1 << 64
        if not (is_number if name == "flags" else type(value) is type(entry[name])):
            kind = "uint64" if name == "flags" else _JSON_TYPES[type(entry[name])]
            raise _type_error(f"Go struct field Entry.{name} of type ", kind, value)
        entry[name] = value
    return entry


def _type_error(place: str, kind: str, value: Any) -> CommandError:
    """The error for a JSON value of the wrong type, in the wording that existing scripts expect."""
    found = _JSON_TYPES.get(type(value), "object")
    if found == "number" and kind == "uint64":
        found = f"number {json.dumps(value)}"
    place = place or "Go value of type "
    return CommandError(f"Cannot unmarshal data: json: cannot unmarshal {found} into {place}{kind}")
