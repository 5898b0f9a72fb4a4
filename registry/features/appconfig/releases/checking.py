"""What the leader checks before it proposes a release, after the guard of layers has judged it."""

from __future__ import annotations

from functools import partial

from registry.features.appconfig.layers.layout import as_text, folder_of
from registry.features.appconfig.releases.applying import ApplyRelease
from registry.server.extensions import ServerParts
from registry.server.proposals import Preparations
from registry.server.reading.long_reads import read_on_snapshot
from registry.server.validation import plugin_refusal
from registry.state.base import Refused
from registry.state.txn import KvOperation, Txn
from registry.storage.throttled import ThrottledReader


def preparations(server: ServerParts) -> Preparations:
    return {ApplyRelease: partial(_checked, server)}


async def _checked(server: ServerParts, command: ApplyRelease) -> ApplyRelease | Refused:
    """Return the command, or its refusal. Validators of plugins see it as one transaction."""
    snapshot = server.state.machine.snapshot()
    writes = await read_on_snapshot(snapshot, partial(_writes, server, command))
    if isinstance(writes, Refused):
        return writes
    validators = server.plugins().validators
    return (await plugin_refusal(validators, writes) if validators else None) or command


def _writes(server: ServerParts, command: ApplyRelease, reader: ThrottledReader) -> Txn | Refused:
    if isinstance(draft := command.draft(reader), Refused):
        return draft
    # Also keys that do not change: the log and the stored release would have their values.
    for app, tree in draft.trees.items():
        for leaf in reader.through(tree):
            if server.has_secret_prefix(key := folder_of(app) + leaf.path.encode()):
                text = f"{as_text(key)} is under secrets.prefixes: write it with kv put instead"
                return Refused(text, "conflict")
    operations = tuple(
        KvOperation(verb="delete", key=key)
        if new is None
        else KvOperation(verb="set", key=key, value=new.value, flags=new.flags)
        for key, new in reader.through(draft.changes.keys.items())
    )
    return Txn(operations=operations, origin=command.origin)
