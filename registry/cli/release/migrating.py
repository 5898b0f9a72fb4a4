"""`release migrate`: takes the configurations of version 1.0 from their keys into a release."""

from __future__ import annotations

import base64
from functools import cache
from pathlib import Path
from typing import Any

from registry.app.migration import load_migration
from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.on_call import screen
from registry.cli.release.directory import Directory, write_directory
from registry.cli.release.making import plan_and_apply
from registry.cli.release.plans import warn
from registry.cli.release.rollouts import DETACH
from registry.client import key_path
from registry.plugins.migration import Key, Migrated
from registry.values.goflags import Flag, switch


@command(
    "release migrate [options] DIRECTORY",
    Flag("app", "Only this application, or _shared; repeatable.", repeat=True, metavar="name"),
    switch("apply", "Release the directory, with the secrets and the values of instances."),
    DETACH,
    FORMAT,
    flags_anywhere=True,
)
def migrate(call: Invocation) -> int:
    """Writes the configurations that version 1.0 kept below config/ into a new directory.

    That works before and after the upgrade, and changes no key. When all servers are upgraded,
    release the directory with -apply. See `registry docs from-1.0`.

    $ registry release migrate config/
    $ registry release migrate -apply config/
    """
    root, found = Path(call.only_argument("DIRECTORY")), _migrated(call)
    if call["apply"]:
        directory = Directory(root)
        _validate_same_applications(directory, found)
        # The instances have these values already, and there is nothing to go back to.
        body = {
            "Set": found.assignments,
            "Now": True,
            "Message": "Take over the keys of version 1.0",
        }
        return plan_and_apply(call, body | directory.body(directory.paths))
    write_directory(root, found.files)
    for note in dict.fromkeys(found.notes):
        warn(note)
    if not call.wants_json:
        print(f"Success! Wrote {screen.counted(len(found.files), 'file')} to {root}")
    return 0


def _validate_same_applications(directory: Directory, found: Migrated) -> None:
    """Otherwise an application would be served without its files, or without its secrets."""
    have, want = (
        {path.partition("/")[0] for path in paths if "/" in path and path[0] != "."}
        for paths in (directory.paths, found.files)
    )
    if odd := have ^ want:
        raise CommandError(
            f"{screen.plain(min(odd))} is only in the keys, or only in {directory.root}: "
            "use the same -app as for writing it"
        )


def _migrated(call: Invocation) -> Migrated:
    folders = [f"config/{app}/" for app in call["app"]] or ["config/"]
    with fails_as("Error! Failed to migrate"):
        keys = {name: key for it in folders for name, key in _read(call, it, recurse=True).items()}
        return load_migration()(keys, cache(lambda it: _read(call, it).get(it)), call["app"])


def _read(call: Invocation, name: str, *, recurse: bool = False) -> dict[str, Key]:
    with fails_as(f"Error! Failed to read {screen.plain(name)}"):
        response = call.client.get(
            key_path("/v1/kv", name), {"recurse": recurse}, accept=(200, 404)
        )
    if any("filtered" in header for header in response.headers):
        raise CommandError(f"Error! The token may not read all of {name}: use one that may")
    return {entry["Key"]: _key(entry) for entry in response.json() or ()}


def _key(entry: Any) -> Key:
    if (is_secret := bool(entry.get("Secret"))) and entry["Value"] is None:
        raise CommandError(f"Error! The token lacks read-secret on {screen.plain(entry['Key'])}")
    return Key(base64.b64decode(entry["Value"] or ""), entry["Flags"], is_secret)
