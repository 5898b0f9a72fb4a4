"""Makes the leader refuse KV writes below `_appconfig/`, whose keys `kv_view` computes."""

from collections.abc import Awaitable
from typing import TYPE_CHECKING, Any, Final

from registry.server.writes.steps import Proceed, Write, WriteStep
from registry.state.base import Refused
from registry.state.kv import KeyCommand, KeyWrite, get_entry, list_entries
from registry.storage.store import Reader
from registry.values.definitions import CONFIGURATION_KEYS
from registry.values.text.quote import quote

if TYPE_CHECKING:  # client agents do not load the server
    from registry.server.host import ReplicatedState

PREFIX: Final = CONFIGURATION_KEYS


def guard(state: ReplicatedState) -> WriteStep:
    prefix = PREFIX.encode()

    def run(write: Write, proceed: Proceed) -> Awaitable[Any]:
        command = write.command
        assert isinstance(command, KeyCommand)
        for each in command.key_writes():
            if each.key.startswith(prefix) and not _removes_stored(state.machine.reader, each):
                return _refusal(each.key)
        return proceed(write)

    return WriteStep("refuse computed keys", (KeyCommand,), run)


def _removes_stored(reader: Reader, write: KeyWrite) -> bool:
    """Whether the write deletes or unlocks keys that were stored before the prefix was reserved."""
    if write.verb == "delete-tree":
        return any(list_entries(reader, write.key))
    removes = write.value is None or write.verb == "unlock"
    return removes and get_entry(reader, write.key) is not None


async def _refusal(key: bytes) -> Refused:
    return Refused(
        f"key {quote(key)} is read-only, because {PREFIX} shows releases: "
        "use `registry release set`, or another prefix",
        "bad-request",
    )
