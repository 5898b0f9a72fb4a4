"""The retired commands, queries and tables. Their names must never be used again.

* A retired request of an older agent is refused.
* A retired command in the log stops the server, since servers of 1.0 apply it. So does a running
  canary, for which they record evidence in other commands.
* Retired rows stay, also in a restore, until the state reaches `level.RELEASE_LEVEL`. No server of
  1.0 is left then.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from registry.errors import Rejected, StorageError
from registry.state.indexes import last_indexes
from registry.state.overlay import Overlay
from registry.state.tables import PlainRows, any_row, rows_under
from registry.storage.keys import STATE, encode_parts
from registry.storage.store import Reader, prefix_stop

COMMANDS: Final = (
    *("release-apply", "release-purge"),
    *("canary-abort", "canary-advance", "canary-promote"),
)
QUERIES: Final = (
    *("appconfig-layers", "canary-get", "release-applications", "release-diff", "release-get"),
    *("release-lacks-report", "release-list", "release-plan", "release-status"),
)
TABLES: Final = (
    *("appconfig-releases", "appconfig-trees", "appconfig-current"),
    *("appconfig-canaries", "appconfig-canary-changes", "appconfig-canary-running"),
    *("appconfig-reports", "appconfig-reporters"),
)
#: Refused as a request, but still applied from the log (`reports`).
REPORT: Final = "release-running"

GUIDE: Final = "see `registry docs from-1.0`"

PREFIXES: Final = {name: STATE + encode_parts(name) for name in TABLES}
RUNNING_CANARIES: Final = PREFIXES["appconfig-canary-running"]
PLAIN_ROWS: Final = PlainRows(dict.fromkeys(PREFIXES.values(), any_row))

#: What each encoded retired request has after its first byte.
_REQUESTS: Final = tuple(
    msgspec.msgpack.encode({"type": tag})[1:] for tag in (*COMMANDS, *QUERIES, REPORT)
)


def validate_not_retired(request: bytes) -> None:
    """Raise `Rejected` if this encoded command or query of another agent is retired."""
    if request.startswith(_REQUESTS, 1):
        raise Rejected(
            f"the servers no longer have the config server of 1.0: upgrade this agent, and {GUIDE}"
        )


class _Command(msgspec.Struct):
    type: str
    command: _Command | None = None  # inside `Rechecked`


def retired_tag(data: bytes) -> str | None:
    """The tag of the command in a log entry if it is retired, else None."""
    try:
        found = msgspec.msgpack.decode(data, type=_Command)
    except (msgspec.MsgspecError, UnicodeDecodeError):
        return None
    tag = (found.command or found).type
    return tag if tag in COMMANDS else None


class NeedsFormerVersion(StorageError):
    """This server must stop, because it would reach another state than the servers of 1.0."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"{reason}, which only version 1.0 can apply. Start this server with 1.0, end all "
            f"canaries, make no further release, and upgrade it when it has caught up; {GUIDE}"
        )


def validate_no_canary(reader: Reader) -> None:
    """Raise `NeedsFormerVersion` if a canary of 1.0 runs. One that was restored has ended."""
    if any(rows_under(reader, RUNNING_CANARIES)):
        floor, rows = last_indexes(reader).floor, rows_under(reader, PREFIXES["appconfig-canaries"])
        if any(msgspec.msgpack.decode(raw)["create_index"] >= floor for _, raw in rows):
            raise NeedsFormerVersion("the state has a running canary")


def drop_retired_rows(writer: Overlay) -> None:
    for prefix in PREFIXES.values():
        if any(rows_under(writer, prefix, limit=1)):
            writer.delete_range(prefix, prefix_stop(prefix) or b"")


def skipped_text(tables: Iterable[bytes]) -> str:
    """Say what is lost of a state that has rows under these prefixes; "" if nothing."""
    found, kinds = set(tables), ("releases", "canaries", "reports")
    lost = ", ".join(each for each in kinds if PREFIXES[f"appconfig-{each}"] in found)
    return lost and f"what the config server of 1.0 has stored ({lost}), but no key; {GUIDE}"
