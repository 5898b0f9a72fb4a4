"""Storage: engines for a server's data, for the replicated log, and for the keys of secrets."""

from collections.abc import (
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from pathlib import Path
from typing import Annotated, Any, Protocol

import msgspec

from registry.hooks.markers import hookspec
from registry.storage.store import Store


class StorageEngine(msgspec.Struct, frozen=True, kw_only=True):
    """An engine that `storage_engine` in the configuration can select.

    `open` receives the directory, which it creates if needed, and returns a
    `Store`. It raises `registry.errors.StorageError` with a message that
    names the remedy. A durable engine calls `check_format` before it returns the
    store. `durable` is False for engines that lose their data when closed.
    `registry.testing.StoreContract` tests all of this.

    The agent adds the empty file `storage-engine-NAME` to the directory of a durable engine, and
    from then on opens the directory only with that engine. The engine must leave this file alone.
    It needs no lock of its own, because a server locks its data directory.
    """

    name: str
    open: Callable[[Path], Store]
    durable: bool = True


@hookspec
def registry_storage_engines(get_settings: Callable[[], Any]) -> Iterable[StorageEngine]:
    """Return storage engines.

    Called once at start, before any store is opened. If it raises, this plugin's engines are not
    available, and an agent that is configured to use one does not start.
    """
    raise NotImplementedError


class AppendRefused(Exception):
    """Raised by `ExternalLog.append` for an old epoch or a wrong position. Nothing was written."""


class LogTrimmed(Exception):
    """Raised by `ExternalLog.read` if `trim` has deleted the first entry that was asked for."""


class Item(msgspec.Struct, frozen=True):
    """A named value that an `ExternalLog` stores apart from its entries.

    `version` is positive and grows with each `put` of the key, even if the key was deleted in
    between.
    """

    value: bytes
    version: int


class EngineDescription(msgspec.Struct, frozen=True, kw_only=True):
    """Which host an engine currently stores a log on, and any risks of its set-up."""

    #: The host to show in messages, without credentials, such as "db1.example:5432".
    host: str = ""
    #: Grows when a standby is promoted, so a former primary has a lower one; 0 if unknown.
    generation: int = 0
    #: Ways in which this set-up can lose writes or fill up. Each is one sentence with the remedy.
    warnings: tuple[str, ...] = ()
    #: Whether the engine will run out of space unless an operator acts on `warnings`.
    #: `registry status` then shows them. It omits other warnings, whose risk may be accepted.
    is_filling_up: bool = False


class ExternalLog(Protocol):
    """One named log in an engine. Entries are bytes, at the positions 1, 2, 3, …

    Beside its entries, a log has *items*: named values, such as the chunks of a snapshot. Their
    keys consist of lower-case letters, digits and "-./".

    All calls but `wait` must be linearizable among all servers, and durable when they return. They
    run on the agent's event loop, several at a time, and must not block it.

    The agent cancels a call that takes more than a few seconds. It then assumes that the call may
    or may not have taken effect, as it does after any exception that is not named here. The next
    call must reconnect if necessary.
    """

    async def claim(self, holder: str, ttl_s: float) -> int:
        """Take or renew the exclusive right to append.

        Returns the claim's *epoch*, or 0 while another holder has the claim. The first holder gets
        epoch 1, and each new holder the next number. A renewal in time keeps the epoch.

        A claim lasts at least `ttl_s` from the start of the call. If it is not renewed, a rival
        that keeps calling must get it within about `ttl_s` of the rival's first call.

        A `ttl_s` of 0 gives up this holder's claim, if it has one, and returns 0.
        """
        ...

    async def append(self, epoch: int, first: int, entries: Sequence[bytes]) -> None:
        """Append all entries or none: 1 to 256 of them, 1.1 MiB at most.

        Raises `AppendRefused` unless `epoch` is the latest one and `first` the next position. So a
        repeated call is refused too.
        """
        ...

    async def read(self, first: int) -> Sequence[bytes]:
        """Return the entries from position `first` on, up to a few MiB.

        The result may be empty only if `first` is beyond the end of the log. Raises `LogTrimmed` if
        the entry at `first` has been deleted.
        """
        ...

    async def wait(self, after: int) -> None:
        """Wait until the log has an entry after this position, which it may have already.

        An occasional early return is allowed. The call has no time limit, and is often cancelled.
        """
        ...

    async def trim(self, to: int) -> None:
        """Delete the entries up to position `to`, which is never the log's last position.

        Entries that were appended in one call with a later entry may stay. If the call is
        cancelled, the entries deleted so far stay deleted.
        """
        ...

    async def get(self, key: str) -> Item | None:
        """Return an item, or None if it is missing."""
        ...

    async def put(
        self, key: str, value: bytes, *, version: int | None = None, epoch: int | None = None
    ) -> int:
        """Write an item of 1 MiB at most, and return its new version; 0 if a condition fails.

        There are two optional conditions. `version` must equal the item's current version, or be 0
        for a missing item. `epoch` must be the latest epoch that `claim` has given out.
        """
        ...

    async def delete(self, key: str) -> None:
        """Delete an item, if it exists."""
        ...

    async def versions(self, prefix: str) -> Mapping[str, int]:
        """Return the version of each item whose key has this prefix. There are some thousands at
        most."""
        ...

    async def describe(self) -> EngineDescription:
        """Say which host keeps the log now, and what is unsafe about its set-up."""
        ...

    async def close(self) -> None:
        """Release connections and tasks. This does not give up the claim."""
        ...


class LogEngine(msgspec.Struct, frozen=True, kw_only=True):
    """An engine that keeps the replicated log in place of Raft.

    `log_engine` in the configuration and `registry operator migrate` select the engine by `name`.

    `open` receives the plugin's settings and the name of a log, which has lower-case letters,
    digits and dashes. A log that does not exist yet is empty. `open` runs in a worker thread, so it
    may import libraries and read certificates, but it must not connect. For wrong settings it
    raises `ValueError` or `OSError`.

    After a reload, `open` is called again, and the new object must be able to renew the old
    object's claim. `registry.testing.LogEngineContract` tests the contract.
    """

    name: Annotated[str, msgspec.Meta(pattern="^(?!raft$)[a-z][a-z0-9_-]*$")]  # not "raft"
    open: Callable[[Any, str], ExternalLog]


@hookspec
def registry_log_engines() -> Iterable[LogEngine]:
    """Return engines that can keep the replicated log in place of Raft.

    Called once at start, on servers. `open` runs in a worker thread of the plugin, and the methods
    of the log on the agent's event loop. If the hook raises, this plugin's engines are not
    available, and a server whose `log_engine` names one does not start.
    """
    raise NotImplementedError


class KeyService(msgspec.Struct, frozen=True, kw_only=True):
    """Protects the data keys that encrypt secrets. `secrets.key_service` selects it by name.

    `wrap` receives a data key of 32 bytes and returns it encrypted, as bytes. `unwrap` reverses
    this, on any server and at any later time. The second argument of both is `secrets.key_file`, or
    "". They may be async, or block, for 5 seconds at most. If one fails, the write or read of the
    secret is refused. A server keeps data keys in memory until its next reload.
    """

    name: str
    wrap: Callable[[bytes, str], Any]
    unwrap: Callable[[bytes, str], Any]


@hookspec
def registry_key_services(get_settings: Callable[[], Any]) -> Iterable[KeyService]:
    """Return services that protect the keys that encrypt the secrets of releases.

    Called once at start, on servers with access control. The functions run on the plugin's own
    event loop if they are async, otherwise in a worker thread. If the hook raises, this plugin's
    services are not available, and a server that is configured to use one does not start.
    """
    raise NotImplementedError
