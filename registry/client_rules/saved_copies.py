"""When the last good configuration is saved, what its file holds, and when the file may be used."""

import enum
import os
import sys

import msgspec


class Saving(enum.Enum):
    """What happens to the saved copy after a program has accepted a configuration."""

    REPLACE = enum.auto()
    KEEP = enum.auto()
    DELETE = enum.auto()


class FromOtherAgent(Exception):
    """The saved copy came from the agent at `address`, which may belong to another cluster."""

    def __init__(self, address: str) -> None:
        super().__init__(address)
        self.address = address


class _Origin(msgspec.Struct):
    agent: str = ""  # the address that the copy came from; a copy of version 0.14 has none


def saving_for(*, is_canary: bool, has_secrets: bool, keeps_secrets: bool) -> Saving:
    if is_canary:  # the release may be rolled back while the program is not running
        return Saving.KEEP
    if has_secrets and not keeps_secrets:  # the older copy is now outdated
        return Saving.DELETE
    return Saving.REPLACE


def encode_copy(configuration: msgspec.Struct, agent: str) -> bytes:
    """Return the file's content for a configuration that came from the address `agent`."""
    return msgspec.json.encode(msgspec.structs.asdict(configuration) | {"agent": agent})


def decode_copy[T](content: bytes, shape: type[T], agent: str, *, any_agent: bool) -> T:
    """Return the configuration in a file, for a program that uses the address `agent`.

    Raises `msgspec.DecodeError`, and `FromOtherAgent` unless `any_agent` is set.
    """
    configuration = msgspec.json.decode(content, type=shape)
    origin = msgspec.json.decode(content, type=_Origin).agent
    if not any_agent and origin not in ("", agent):
        raise FromOtherAgent(origin)
    return configuration


def validate_owner(path: os.PathLike[str], status: os.stat_result) -> None:
    """Raise `PermissionError` unless only this process's user can have written the file."""
    if sys.platform != "win32" and (status.st_uid != os.geteuid() or status.st_mode & 0o022):
        raise PermissionError(f"another user may have written {path}")
