"""What the leader checks before it proposes a release, after the guard of layers has judged it."""

from __future__ import annotations

from functools import partial
from typing import Any

from registry.features.appconfig.layers.layout import as_text, folder_of
from registry.features.appconfig.releases.applying import ApplyRelease
from registry.server.extensions import ServerParts
from registry.server.long_reads import read_on_snapshot
from registry.server.writing.steps import Proceed, Write, WriteStep
from registry.state.base import WOULD_SUCCEED, Refused
from registry.storage.throttled import ThrottledReader


def step(server: ServerParts) -> WriteStep:
    return WriteStep("check release", (ApplyRelease,), partial(_check, server))


async def _check(server: ServerParts, write: Write, proceed: Proceed) -> Any:
    """A dry run ends here: applying a release takes too long for the event loop."""
    assert isinstance(write.command, ApplyRelease)
    snapshot = server.state.machine.snapshot()
    if refused := await read_on_snapshot(snapshot, partial(_refusal, server, write.command)):
        return refused
    return WOULD_SUCCEED if write.is_dry_run else await proceed(write)


def _refusal(server: ServerParts, command: ApplyRelease, reader: ThrottledReader) -> Refused | None:
    if isinstance(draft := command.draft(reader), Refused):
        return draft
    # Also keys that do not change: the log and the stored release would have their values.
    for app, tree in draft.trees.items():
        for leaf in reader.through(tree):
            if server.has_secret_prefix(key := folder_of(app) + leaf.path.encode()):
                text = f"{as_text(key)} is under secrets.prefixes: write it with kv put instead"
                return Refused(text, "conflict")
    return None
