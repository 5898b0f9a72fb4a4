"""Feature levels let a cluster be upgraded one server at a time.

A command in the log must keep its meaning; otherwise servers of different versions reach different
states. So each new command, query, call and field declares the level that introduced it
(`registry.values.fields.levels`), and each server announces the level of its version. The leader
proposes a command only if the state and all servers have the level that it needs
(`registry.server.writes.levels`). An agent sends a request only to a server that has its level
(`registry.calls.base.Call.need`).

The state has a level too, and holds nothing above it. A new cluster begins at the highest level
that all its servers have. After that, only an operator raises the level (`FinishUpgrade`), so an
upgrade can be undone until then. Code in `apply` can check `state_level` to switch to a new
behaviour, so that all servers switch at the same log entry. A server stops if the state's level
exceeds its own.
"""

from typing import Final, override

from registry.errors import OtherFormat
from registry.state.acl.declarations import needs, servers_only
from registry.state.base import Command, Event, Transaction
from registry.state.tables import PlainRows, index_row, u64_row
from registry.state.topics import Topic
from registry.storage.keys import STATE, decode_u64, encode_parts, encode_u64
from registry.storage.store import Reader
from registry.values.fields.bounds import Unsigned
from registry.values.fields.levels import Need, need_of

#: The level of this version. A release with new requests, fields or behaviour raises it by one.
FEATURE_LEVEL: Final = 8

#: The lowest level at which this version writes: a leader first raises an older state to it. So
#: only `apply` and the readers of rows have cases for lower levels, and they keep them for good.
WRITING_LEVEL: Final = 4

_TABLE = STATE + encode_parts("feature-level")
LEVEL_KEY = _TABLE + b"state"

#: Touched when the state reaches a level.
LEVEL_TOPIC: Final[Topic] = ("level",)

#: From this level on, the state also has the index at which it reached each level.
_FIRST_INDEXED_LEVEL = 3


def announced_level() -> int:
    """Return the feature level that this agent announces to others."""
    return FEATURE_LEVEL


def state_level(reader: Reader) -> int:
    raw = reader.get(LEVEL_KEY)
    return 1 if raw is None else decode_u64(raw)


def _reached_key(level: int) -> bytes:
    return _TABLE + b"reached/%d" % level


def reached_index(reader: Reader, level: int) -> int:
    """Return the index at which the state has reached a level; 0 if it has not."""
    raw = reader.get(_reached_key(level))
    return 0 if raw is None else decode_u64(raw)


def _level_error(level: int) -> str | None:
    if level <= FEATURE_LEVEL:
        return None
    return (
        f"the state has feature level {level}, this version has {FEATURE_LEVEL}: "
        "run the newer version"
    )


def _level_row(key: bytes, value: bytes) -> int:
    if _TABLE + key != LEVEL_KEY:
        return index_row(key, value)
    index = u64_row(key, value)
    if error := _level_error(decode_u64(value)):
        raise ValueError(error)
    return index


PLAIN_ROWS: Final = PlainRows({_TABLE: _level_row})


def validate_state_level(reader: Reader, where: str) -> None:
    """Raise `OtherFormat` if the state has a higher feature level than this version supports."""
    if error := _level_error(state_level(reader)):
        raise OtherFormat(f"{where}: {error}")


class RaiseLevel(Command[bool], tag="state-level", frozen=True, kw_only=True):
    """Raise the level of the state, which never falls. Returns True.

    If a server was downgraded below this level after the leader's check, applying the command stops
    that server.
    """

    to: Unsigned

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> bool:
        if error := _level_error(self.to):
            raise OtherFormat(f"entry {tx.index}: {error}")
        if self.to >= (before := state_level(tx)):
            tx.put(LEVEL_KEY, encode_u64(self.to))
        for level in range(max(before + 1, _FIRST_INDEXED_LEVEL), self.to + 1):
            tx.put(_reached_key(level), encode_u64(tx.index))
            tx.touch(LEVEL_TOPIC)
        return True


class FinishUpgrade(RaiseLevel, tag="finish-upgrade", frozen=True, kw_only=True):
    """Raise the level of the state for an operator, and record that in the timeline."""

    level = 3
    authorize = needs("operator", "write")

    @override
    def apply(self, tx: Transaction) -> bool:
        before = state_level(tx)
        # An older version cannot read this command in the log, so the level must keep it out.
        RaiseLevel(to=max(self.to, self.level)).apply(tx)
        if (after := state_level(tx)) > before:
            tx.events.append(Event("upgrade", "finished", name=f"feature level {after}"))
        return True


def needed_level(command: Command) -> Need:
    """The level that all servers must have before the leader proposes this command."""
    need = need_of(command)
    return max(need, Need(command.to)) if isinstance(command, RaiseLevel) else need
