"""`kv get`, `put`, `delete` and `export`, with the output format that existing scripts expect."""

import base64
import binascii
import re
import sys
from typing import Any

from registry.cli.command import (
    FORMAT,
    QUERY_FAILED,
    CommandError,
    Invocation,
    command,
    fails_as,
    read_data,
)
from registry.cli.output import one_line, print_json, say_bytes, say_lines, warn
from registry.client import Response, key_path
from registry.values.text.goflags import Flag, switch, unsigned
from registry.values.text.quote import quote

MISSING_KEY = "Error! Missing KEY argument"

#: Complete groups of base64 characters. The last group may be padded.
_BASE64_GROUPS = re.compile(rb"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")


EXACT = switch("exact", "Keep a leading slash as a part of the name.")
REASON = Flag(
    "reason",
    "Reason for the change, shown in the history and the timeline.",
    default="",
    metavar="text",
    lenient=True,
)

_CAS_FLAGS = (
    switch("cas", "Check-and-set: change only if -modify-index matches."),
    Flag("modify-index", "ModifyIndex that the key must have, with -cas.", unsigned, 0),
)


def _query(call: Invocation, key: str, parameters: dict[str, Any]) -> list[Any]:
    return _rows(_get(call, key, parameters))


def _rows(found: Response) -> list[Any]:
    return (found.json() or []) if found.status == 200 else []


def _get(call: Invocation, key: str, parameters: dict[str, Any]) -> Response:
    with fails_as(QUERY_FAILED):
        found = call.client.get(key_path("/v1/kv", key), parameters, accept=(200, 404))
    # The agent's 404 for a missing key has an index header. Any other 404 may come from a proxy.
    if found.status == 404 and "x-consul-index" not in found.headers:
        raise CommandError(f"{QUERY_FAILED}: a 404 without an index; is this an agent's address?")
    return found


def _only_key(call: Invocation, *, needed: bool) -> str:
    """Return the KEY argument, stripped of one leading slash unless -exact is given.

    With `needed`, raises `CommandError` if the key is empty, or if it is ambiguous because a key
    with the leading slash really exists.
    """
    call.validate_argument_count(1)
    given = call.arguments[0] if call.arguments else ""
    key = given if call["exact"] else given.removeprefix("/")
    if needed and key != given and _exists(call, given):
        raise CommandError(f"Error! A key is named {given}: add -exact, or leave out the slash")
    if not key and needed:
        raise CommandError(MISSING_KEY)
    return key


def _exists(call: Invocation, key: str) -> bool:
    with fails_as(QUERY_FAILED):
        return call.client.get(key_path("/v1/kv", key), accept=(200, 403, 404)).status == 200


@command(
    "kv get [options] [KEY_OR_PREFIX]",
    switch("base64", "Show values in base64."),
    switch("detailed", "Show all fields of an entry."),
    EXACT,
    FORMAT,
    switch("keys", "List key names only."),
    switch("recurse", "Read everything below the prefix."),
    Flag("separator", 'Where -keys without -recurse cuts names; default "/".', default="/"),
    is_consuls=True,
)
def get(call: Invocation) -> None:
    """Reads a key, or with -recurse or -keys everything below a prefix. In JSON, values are in
    base64.

    $ registry kv get app/port
    $ registry kv get -recurse app/
    $ registry kv get -keys app/
    """
    key = _only_key(call, needed=not (call["keys"] or call["recurse"]))
    if call["keys"]:
        separator = "" if call["recurse"] else call["separator"]
        names = _query(call, key, {"keys": True, "separator": separator})
        if call.wants_json:
            print_json(names)
            return
        say_lines(names)
        return
    entries = _query(call, key, {"recurse": call["recurse"]})
    if not entries and not call["recurse"]:
        raise CommandError(f"Error! No key exists at: {key}")
    if call.wants_json:
        print_json(entries if call["recurse"] else entries[0])
        return
    convert = str.encode if call["base64"] else base64.b64decode
    values = ((entry, convert(entry["Value"] or "")) for entry in entries)
    if call["detailed"]:
        for number, (entry, value) in enumerate(values):
            if number:
                print()
            _print_detailed(entry, value)
    elif call["recurse"]:
        say_bytes(*(entry["Key"].encode() + b":" + value for entry, value in values))
    else:
        say_bytes(*(value for _, value in values))


def _print_detailed(entry: dict[str, Any], value: bytes) -> None:
    for name in ("CreateIndex", "Flags", "Key", "LockIndex", "ModifyIndex"):
        print(one_line(f"{name:<16} {entry[name]}"))
    print(f"{'Session':<16} {entry.get('Session') or '-'}")
    say_bytes(f"{'Value':<16} ".encode() + value)


@command(
    "kv put [options] KEY [DATA]",
    switch("acquire", "Acquire the lock on the key for -session."),
    switch("base64", "DATA is in base64; store the decoded value."),
    Flag("flags", "Number to store with the key, 0 to 2^64-1.", unsigned, 0),
    REASON,
    switch("release", "Release the lock that -session holds."),
    Flag("session", "Session that locks or unlocks.", default=""),
    *_CAS_FLAGS,
    is_consuls=True,
    shown_by="kv get",
)
def put(call: Invocation) -> None:
    """Writes a key. DATA is the value itself, @FILE, or - for standard input.

    $ registry kv put app/port 8080
    $ registry kv put app/logo @logo.png
    $ registry kv put -cas -modify-index=0 app/created-once yes
    """
    if not call.arguments:
        raise CommandError(MISSING_KEY)
    if len(call.arguments) > 2:
        raise CommandError(
            f"Error! Too many arguments (expected 1 or 2, got {len(call.arguments)})"
        )
    key = call.arguments[0]
    data = read_data(call.arguments[1]) if len(call.arguments) == 2 else b""
    if call["base64"]:
        data, error = decode_base64(data)
        if error:
            raise CommandError(f"Error! Cannot base 64 decode data: {error}")
    if (call["acquire"] or call["release"]) and not call["session"]:
        raise CommandError("Error! Missing -session (required with -acquire and -release)")
    if call["cas"] and "modify-index" not in call.flags.given:
        raise CommandError("Must specify -modify-index with -cas!")
    if call["modify-index"] and not call["cas"]:
        raise CommandError("Cannot specify -modify-index without -cas!")
    if call["cas"] + call["acquire"] + call["release"] > 1:
        raise CommandError("Cannot specify more than one of -cas, -acquire and -release!")
    parameters = {"flags": call["flags"] or None, "reason": call["reason"] or None}
    done = "Data written to"
    refused = f"Error! Did not write to {key}"
    failure = "Error! Failed writing data"
    if call["cas"]:
        parameters["cas"] = call["modify-index"]
        failure, refused = refused, f"{refused}: CAS failed"
    elif call["acquire"] or call["release"]:
        verb = "acquire" if call["acquire"] else "release"
        parameters[verb] = call["session"]
        done = f"Lock {verb}d on"
        refused = f"Error! Did not {verb} lock"
    if key.startswith("/"):
        raise CommandError(f"{failure}: Invalid key. Key must not begin with a '/': {key}")
    with fails_as(failure):
        if call.client.put(key_path("/v1/kv", key), parameters, body=data).json() is not True:
            raise CommandError(refused)
    print(f"Success! {done}: {key}")


def decode_base64(data: bytes) -> tuple[bytes, str]:
    """Decode as much base64 as is valid. Returns the data, and the error or "".

    Line ends are ignored. Source: RFC 4648, sections 3.1 and 4.
    """
    text = data.translate(None, b"\r\n")
    good = _BASE64_GROUPS.match(text)
    end = good.end() if good else 0
    if end == len(text):
        return binascii.a2b_base64(text), ""
    return binascii.a2b_base64(text[:end]), f"illegal base64 data at input byte {end}"


@command(
    "kv delete [options] KEY_OR_PREFIX",
    switch("recurse", "Delete every key with the prefix."),
    switch("all", "With -recurse: allow an empty prefix, which deletes every key."),
    EXACT,
    REASON,
    *_CAS_FLAGS,
    is_consuls=True,
    shown_by="kv get",
)
def delete(call: Invocation) -> None:
    """Deletes a key, or with -recurse everything that starts with a prefix."""
    key = _only_key(call, needed=not call["recurse"])
    if not key and not call["all"]:  # an empty key may be a script's unset "$PREFIX"
        raise CommandError("Error! An empty prefix deletes every key. Add -all if you mean that")
    if call["cas"] and not call["modify-index"]:
        raise CommandError("Must specify -modify-index with -cas!")
    if call["modify-index"] and not call["cas"]:
        raise CommandError("Cannot specify -modify-index without -cas!")
    if call["cas"] and call["recurse"]:
        raise CommandError("Cannot specify both -cas and -recurse!")
    failure = f"Error deleting key {key}"
    if call["recurse"]:
        failure = f"Error! Did not delete prefix {key}"
    elif call["cas"]:
        failure = f"Error! Did not delete key {key}"
    parameters = {"recurse": call["recurse"], "cas": call["modify-index"] or None}
    parameters["reason"] = call["reason"] or None
    with fails_as(failure):
        done = call.client.delete(key_path("/v1/kv", key), parameters).json() is True
    if not done:
        raise CommandError(f"{failure}: CAS failed" if call["cas"] else failure)
    if call["recurse"]:
        print(f"Success! Deleted keys with prefix: {key}")
    else:
        print(f"Success! Deleted key: {key}")


@command(
    "kv export [options] [KEY_OR_PREFIX]",
    EXACT,
    switch("partial", "Export what the token can read, even if that is not everything."),
    Flag(
        "snapshot",
        "Read this snapshot of the registry or of Consul, and ask no agent.",
        default="",
        metavar="file",
    ),
    is_consuls=True,
)
def export(call: Invocation) -> None:
    """Prints everything below a prefix as a JSON array that `kv import` reads. Fails if the
    token cannot read all of it.

    $ registry kv export -snapshot=backup.snap shop/ >shop.json
    """
    from registry.values.watch_types import (
        encode,  # imported here, because `kv get` does not need it
    )

    read = _saved_entries if "snapshot" in call.flags.given else _present_entries
    exported = [_exported(entry) for entry in read(call, _only_key(call, needed=False))]
    print(encode(exported, indent="\t"))


def _present_entries(call: Invocation, prefix: str) -> list[Any]:
    call.warns_of_filter = call["partial"]
    found = _get(call, prefix, {"recurse": True})
    if found.incomplete and not call["partial"]:
        remedy = "use a token that may read the whole prefix, or -partial"
        raise CommandError(f"Error! Nothing was exported: {found.incomplete}; {remedy}")
    return _rows(found)


def _saved_entries(call: Invocation, prefix: str) -> list[Any]:
    if not call["snapshot"]:
        raise CommandError("Error! -snapshot needs the name of a file")
    if sys.platform == "win32":
        raise CommandError("Error! -snapshot does not work on Windows")
    # Imported here, because it loads the state machine.
    from registry.cli.commands.snapshot_content import saved_entries

    if not (entries := saved_entries(call["snapshot"], prefix)):
        hint = "`registry snapshot inspect -kvdetails` lists its prefixes"
        warn(f"Warning! The snapshot has no key that begins with {quote(prefix)}; {hint}")
    return entries


def _exported(entry: dict[str, Any]) -> dict[str, Any]:
    exported = {"key": entry["Key"], "flags": entry["Flags"], "value": entry["Value"] or ""}
    if "KeyBase64" in entry:
        exported["key_base64"] = entry["KeyBase64"]
    return exported
