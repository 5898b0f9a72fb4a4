"""`kv import`: writes the output of `kv export`, many keys at a time.

A file may be far larger than a transaction. So the leader first checks every key in a dry run:
permissions, validators and sizes. Only then are the keys written, in the order of the file.
"""

import base64
import json
import re
import sys
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from registry.characters import is_printable
from registry.cli.command import CommandError, Invocation, command, fails_as, read_data
from registry.cli.commands.kv import decode_base64
from registry.cli.json_input import parse_json
from registry.cli.output import drop_output
from registry.cli.processes import ended_by_signals
from registry.client import ApiError, key_path
from registry.errors import RemoteProtocolError
from registry.values.text.file_text import file_text
from registry.values.text.goflags import Flag

#: The default limits of a transaction. If an agent has lower limits, it refuses the transaction,
#: and the keys are written one by one.
_KEYS_MAX = 64
_BODY_BYTES_MAX = 512 * 1024

#: Progress is shown for imports of at least this many keys.
_PROGRESS_KEYS_MIN = 100

#: Matches a lone UTF-16 surrogate, which JSON can express but UTF-8 cannot.
_HALF_LETTER = re.compile("[\ud800-\udfff]")

#: Consul's beginning of the error for input that cannot be parsed.
_UNREADABLE = "Cannot unmarshal data"
_EXAMPLE = '{"key": "app/port", "value": "BASE64"}'


class _Entry(NamedTuple):
    key: str
    flags: int
    value: bytes


class _Write(NamedTuple):
    """One request, which writes all of its entries or none."""

    entries: Sequence[_Entry]
    path: str
    parameters: dict[str, Any]
    body: bytes


@command(
    "kv import [options] DATA",
    Flag("prefix", "Write the keys below this path.", default=""),
    is_consuls=True,
    shown_by="kv get -recurse",
)
def import_(call: Invocation) -> None:
    """Imports the output of `kv export`. DATA is the JSON itself, @FILE, or - for standard input.

    The import is refused as a whole if a key is invalid, too large, denied, or refused by a
    validator. If a failure interrupts the writing, the error says which keys were written.
    """
    if not call.arguments:
        raise CommandError("Error! Missing DATA argument")
    if len(call.arguments) > 1:
        raise CommandError(f"Error! Too many arguments (expected 1, got {len(call.arguments)})")
    if not call.arguments[0]:
        raise CommandError("Error! Empty DATA argument")
    entries = [_validated(raw) for raw in _parse(read_data(call.arguments[0]))]
    if prefix := call["prefix"].strip("/"):
        entries = [each._replace(key=f"{prefix}/{each.key.lstrip('/')}") for each in entries]
    _Import(call, entries).run()


def _validated(raw: dict[str, Any]) -> _Entry:
    """Convert and validate an entry. Raises `CommandError` if every agent would refuse it."""
    key = _HALF_LETTER.sub("\ufffd", raw["key"])
    value = raw["value"]
    data, error = decode_base64(value.encode())
    if error:
        raise CommandError(f"Error base 64 decoding value for key {key}: {error}")
    name, error = decode_base64(raw["key_base64"].encode(errors="replace"))
    if error:
        raise CommandError(f"Error base 64 decoding name of key {key}: {error}")
    key = name.decode("utf-8", "surrogateescape") or key
    if not key:
        raise CommandError(f"{_failure(key)}: Missing key name")
    return _Entry(key, raw["flags"], data)


def _batches(entries: Sequence[_Entry]) -> Iterator[tuple[list[_Entry], list[bytes]]]:
    """Split the entries into batches that fit a transaction. Yield (entries, JSON operations)."""
    batch: list[_Entry] = []
    operations: list[bytes] = []
    size = 0
    for entry in entries:
        operation = _operation(entry)
        is_full = len(batch) == _KEYS_MAX or size + len(operation) > _BODY_BYTES_MAX
        # Send a key that is not UTF-8 in its own request: a URL can carry it, but JSON cannot.
        if batch and (is_full or _HALF_LETTER.search(batch[-1].key + entry.key)):
            yield batch, operations
            batch = []
            operations = []
            size = 0
        batch.append(entry)
        operations.append(operation)
        size += len(operation) + 2  # for a comma or the brackets
    if batch:
        yield batch, operations


def _operation(entry: _Entry) -> bytes:
    value = base64.b64encode(entry.value).decode()
    fields = {"Verb": "set", "Key": entry.key, "Flags": entry.flags, "Value": value}
    return json.dumps({"KV": fields}).encode()


def _together(batch: list[_Entry], operations: list[bytes]) -> _Write:
    return _Write(batch, "/v1/txn", {}, b"[%b]" % b",".join(operations))


def _alone(entry: _Entry) -> _Write:
    operation = _operation(entry)
    fits_json = len(operation) < _BODY_BYTES_MAX and not _HALF_LETTER.search(entry.key)
    if fits_json and not is_printable(entry.key):  # an agent refuses such a key in a URL
        return _together([entry], [operation])
    parameters = {"flags": entry.flags or None}
    return _Write([entry], key_path("/v1/kv", entry.key), parameters, entry.value)


class _Import:
    """Sends the entries twice: as dry runs, and then to write them."""

    def __init__(self, call: Invocation, entries: Sequence[_Entry]) -> None:
        self._client = call.client
        self._entries = entries
        self._progress = _Progress(len(entries))
        self._planned: list[_Write] = []
        self._written = 0
        self._last_key = ""
        self._in_doubt: Sequence[_Entry] = ()  # entries that may or may not have been written

    def run(self) -> None:
        """Check and write all entries. A `CommandError` says why it failed and what was written."""
        try:
            with ended_by_signals():
                for batch, operations in _batches(self._entries):
                    self._plan(batch, operations)
                for write in self._planned:
                    self._send(write)
        except CommandError as error:
            raise CommandError(f"{error}; {self._outcome()}") from error
        except KeyboardInterrupt as error:
            raise CommandError(f"Error! Interrupted; {self._outcome()}") from error
        except OSError as error:
            drop_output()
            reason = f"Error! Cannot print: {error.strerror or error}"
            raise CommandError(f"{reason}; {self._outcome()}") from error

    def _plan(self, batch: list[_Entry], operations: list[bytes]) -> None:
        """Dry-run one transaction.

        If it is refused, try each key alone to find the offending key.
        """
        if len(batch) > 1:
            try:
                self._send(_together(batch, operations), dry_run=True)
            except CommandError as error:
                if not isinstance(error.__cause__, ApiError) or error.__cause__.is_transient:
                    raise
            else:
                return
        for entry in batch:
            self._send(_alone(entry), dry_run=True)

    def _send(self, write: _Write, *, dry_run: bool = False) -> None:
        keys = [entry.key for entry in write.entries]
        parameters = {**write.parameters, "dry-run": dry_run}
        self._in_doubt = () if dry_run else write.entries
        with fails_as(_failure(keys[0]) if len(keys) == 1 else "Error! Failed writing data"):
            try:
                answer = self._client.put(
                    write.path, parameters, body=write.body, accept=(200, 204)
                )
            except ApiError as error:
                if error.status < 500:
                    self._in_doubt = ()
                raise
            if answer.status == 204 and dry_run:
                self._planned.append(write)
                return
            if not answer.json():
                raise RemoteProtocolError("the agent did not confirm the write")
        # A dry run gets here only with a Consul agent, which ignores `dry-run` and really writes.
        self._written = self._written + len(keys)
        self._in_doubt = ()
        self._last_key = keys[-1]
        self._progress.wrote(keys)

    def _outcome(self) -> str:
        text = "nothing was written"
        total = len(self._entries)
        if self._written:
            text = f"the first {self._written} of {total} keys were written, up to {self._last_key}"
        if doubt := self._in_doubt:
            keys = doubt[0].key if len(doubt) == 1 else f"{doubt[0].key} to {doubt[-1].key}"
            before = f"{text}; " if self._written else ""
            return f"{before}{keys} may have been written, and no later key was"
        return text


def _failure(key: str) -> str:
    return f"Error! Failed writing data for key {key}"


class _Progress:
    """Prints a line for each key. On a terminal, a progress line follows."""

    def __init__(self, total: int) -> None:
        self._done = 0
        self._total = total
        self._is_shown = total >= _PROGRESS_KEYS_MIN and sys.stderr.isatty()

    def wrote(self, keys: Sequence[str]) -> None:
        if self._is_shown:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
        for key in keys:
            print(f"Imported: {key}")
        sys.stdout.flush()
        self._done += len(keys)
        if self._is_shown:
            end = "\n" if self._done == self._total else ""
            text = f"{self._done * 100 // self._total} % ({self._done} of {self._total} keys)"
            print(text, end=end, file=sys.stderr, flush=True)


def _parse(data: bytes) -> list[dict[str, Any]]:
    with fails_as(_UNREADABLE):
        text = file_text(data)
    raw = parse_json(text, f"{_UNREADABLE}:")
    if not isinstance(raw, list | None):
        raise CommandError(f"{_UNREADABLE}: give a list as `kv export` writes it: [{_EXAMPLE}]")
    return [_import_entry(entry, number) for number, entry in enumerate(raw or [], 1)]


def _import_entry(raw: Any, number: int) -> dict[str, Any]:
    """Read an entry: field names in any letter case, and defaults for missing or null fields."""
    if not isinstance(raw, dict):
        raise CommandError(f"{_UNREADABLE}: entry {number} must be an object, such as {_EXAMPLE}")
    entry: dict[str, Any] = {"key": "", "key_base64": "", "flags": 0, "value": ""}
    unknown = [given for given in raw if given.lower() not in entry]
    if unknown and "value" not in map(str.lower, raw):  # the import would empty the key
        field = json.dumps(unknown[0], ensure_ascii=False)
        raise CommandError(
            f'{_UNREADABLE}: entry {number} has no "value", but the unknown field {field}'
        )
    for given, value in raw.items():
        name = given.lower()
        if name not in entry or value is None:
            continue
        is_number = type(value) is int and 0 <= value < 1 << 64
        if not (is_number if name == "flags" else isinstance(value, str)):
            kind = "a whole number from 0 to 2^64 - 1" if name == "flags" else "a string"
            raise CommandError(f'{_UNREADABLE}: "{name}" of entry {number} must be {kind}')
        entry[name] = value
    return entry
