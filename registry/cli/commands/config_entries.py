"""`config`: reads and writes configuration entries, by kind and name."""

import sys
from pathlib import Path
from typing import Any

from registry.cli.command import (
    FORMAT,
    PROGRAM,
    CommandError,
    Invocation,
    command,
    fails_as,
    file_fails_as,
)
from registry.cli.existence import may_exist
from registry.cli.output import one_line, print_json
from registry.client import ApiError, key_path
from registry.errors import RegistryError
from registry.values.text.goflags import Flag, switch, unsigned
from registry.values.watch_types import encode

#: The start of the agent's error if it cannot read a body.
_UNREADABLE = "Bad request: Request decoding failed: "

#: Fields that are lists of objects, even with a single object.
_LISTS = ("listeners", "paths", "routes", "services", "splits")

NO_CLIENT = f"Error connect to {PROGRAM} agent"

KIND_FLAG = Flag("kind", "Kind of the entry.", default="")
NAME_FLAG = Flag("name", "Name of the entry.", default="")
MODIFY_INDEX_FLAG = Flag("modify-index", "ModifyIndex that the entry must have.", unsigned, 0)


def _required_flags(call: Invocation, *flags: str) -> list[str]:
    for flag in flags:
        if not call[flag]:
            raise CommandError(f"Must specify the -{flag} parameter")
    return [call[flag] for flag in flags]


@command(
    "config read [options] -kind <config kind> -name <config name>",
    KIND_FLAG,
    NAME_FLAG,
    no_client=NO_CLIENT,
    is_consuls=True,
)
def read(call: Invocation) -> None:
    """Shows a configuration entry as JSON."""
    kind, name = _required_flags(call, "kind", "name")
    try:
        entry = call.client.get(key_path("/v1/config", kind, name)).json()
    except RegistryError as error:
        reason = f"invalid config entry kind: {kind}"
        if not isinstance(error, ApiError) or error.text != reason:
            reason = str(error)
        raise CommandError(f"Error reading config entry {kind}/{name}: {reason}") from error
    if entry.get("Config", ...) is None:
        del entry["Config"]
    print(encode(entry, indent=4))


@command(
    "config list [options] -kind <config kind>",
    KIND_FLAG,
    Flag("filter", "Only entries that match this filter expression.", default=""),
    FORMAT,
    no_client=NO_CLIENT,
    is_consuls=True,
)
def list_(call: Invocation) -> None:
    """Lists the names of all configuration entries of a kind."""
    if not (kind := call["kind"]):
        raise CommandError(
            "Must specify the -kind parameter\n"
            f"For the configuration of applications, see `{PROGRAM} release`."
        )
    with fails_as(f'Error listing config entries for kind "{kind}"'):
        entries = call.client.get(
            key_path("/v1/config", kind), {"filter": call["filter"] or None}
        ).json()
    if call.wants_json:
        print_json(entries)
        return
    for entry in entries:
        print(one_line(entry["Name"]))


@command(
    "config delete [options] -kind <config kind> -name <config name>",
    KIND_FLAG,
    NAME_FLAG,
    Flag("filename", "Take kind and name from this file.", default="", metavar="path"),
    switch("cas", "Check-and-set: delete only if -modify-index matches."),
    MODIFY_INDEX_FLAG,
    no_client=NO_CLIENT,
    is_consuls=True,
    shown_by="config read",
)
def delete(call: Invocation) -> None:
    """Deletes a configuration entry."""
    kind, name = _entry_to_delete(call)
    if call["cas"] != bool(call["modify-index"]):
        raise CommandError("Must specify both -cas and a -modify-index above 0, or neither")
    parameters = {"cas": call["modify-index"] or None}
    path = key_path("/v1/config", kind, name)
    with fails_as(f"Error deleting config entry {kind}/{name}"):
        is_known = may_exist(call.client, path)
        if call.client.delete(path, parameters).json() is False:
            raise CommandError(f"Config entry not deleted: {kind}/{name}")
    if not is_known:
        raise CommandError(f"Error! Nothing was deleted: there is no config entry {kind}/{name}")
    print(f"Config entry deleted: {kind}/{name}")


def _entry_to_delete(call: Invocation) -> list[str]:
    """Return the entry's kind and name."""
    if not call["filename"]:
        return _required_flags(call, "kind", "name")
    if call["kind"] or call["name"]:
        raise CommandError("Cannot specify -filename with -kind or -name")
    entry = _entry(call["filename"])
    if not all(found := [_field(entry, "kind"), _field(entry, "name")]):
        raise CommandError(f"The entry in {call['filename']} needs a Kind and a Name")
    return found


@command(
    "config write [options] FILE",
    switch("cas", "Check-and-set: write only if -modify-index matches."),
    MODIFY_INDEX_FLAG,
    no_client=NO_CLIENT,
    is_consuls=True,
    shown_by="config read",
)
def write(call: Invocation) -> None:
    """Creates or replaces a configuration entry from a file in JSON or HCL, or from - for
    standard input.
    """
    if len(call.arguments) != 1:
        raise CommandError(
            "Must provide exactly one positional argument to specify the config entry to write"
        )
    entry = _entry(call.arguments[0])
    kind = _field(entry, "kind")
    name = _field(entry, "name")
    parameters = {"cas": call["modify-index"] if call["cas"] else None}
    with fails_as(f"Error writing config entry {kind}/{name}"):
        try:
            done = call.client.put("/v1/config", parameters, json_body=entry).json()
        except ApiError as error:
            if error.text.startswith(_UNREADABLE):
                raise _decoding_failure(error) from error
            raise
    if not done:
        raise CommandError(f"Config entry not updated: {kind}/{name}")
    print(f"Config entry written: {kind}/{name}")


def _decoding_failure(error: ApiError) -> CommandError:
    """Word the agent's error as if this command had found it, because scripts expect that text."""
    reason = error.text.removeprefix(_UNREADABLE)
    if reason.startswith("invalid config key "):
        reason = f"1 error occurred:\n\t* {reason}\n\n"
    return CommandError(f"Failed to decode config entry input: {reason}")


def _entry(argument: str) -> dict[str, Any]:
    """Read an entry from a file or standard input, in JSON or HCL."""
    from registry.config.file_rules import decoded, parse_new
    from registry.config.formats import load_hcl

    if not argument:
        raise CommandError(
            "Failed to load data: Failed to load data: must specify a file path or '-' for stdin"
        )
    with file_fails_as("Failed to load data: Failed to read file", argument):
        data = sys.stdin.buffer.read() if argument == "-" else Path(argument).read_bytes()
    with fails_as("Failed to decode config entry input"):
        entry = dict(parse_new(Path(argument), decoded(Path(argument), data), load_hcl))
    return {name: _single_blocks(value, name) for name, value in entry.items()}


def _single_blocks(value: Any, name: str = "") -> Any:
    """Replace lists with one block by the block itself, except in list fields.

    HCL returns each block as a list with one item, but most fields here are one object.
    """
    if isinstance(value, list):
        items = [_single_blocks(item) for item in value]
        one_object = len(items) == 1 and isinstance(items[0], dict)
        return items[0] if one_object and name.lower() not in _LISTS else items
    if isinstance(value, dict):
        return {key: _single_blocks(item, key) for key, item in value.items()}
    return value


def _field(entry: dict[str, Any], field: str) -> str:
    """The value of a field, found by its name in any letter case."""
    for name, value in entry.items():
        if name.lower() == field:
            return str(value)
    return ""
