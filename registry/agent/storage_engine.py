"""Decides which storage engine opens a server's store.

The setting chooses the engine of a new store. Afterwards the store decides, because another engine
would overlook its files and start empty. The engine is named by an empty marker file, such as
`store/storage-engine-sqlite`. The marker is inside the store, so that it moves with the data.

A store without a marker, as in an old backup of the disk, is recognized by the names of its files.
"""

import os
import re
import shutil
import tempfile
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

from registry.config.data_dir import LAYOUT_FILE, own_directory
from registry.config.values import DEFAULT_STORAGE_ENGINE, AgentConfig
from registry.errors import ConfigError, StorageError
from registry.hooks import StorageEngine
from registry.plugins import Plugins
from registry.plugins.isolation import IsolatedEngine
from registry.runtime.private_files import make_private_directory, open_private, sync_directory
from registry.storage.format import FORMAT_KEY
from registry.storage.sizes import sizes_error
from registry.storage.store import Store

MARKER_PREFIX = "storage-engine-"

#: For each engine that we ship, patterns of the files that identify it, and of its other files.
_FILES = {
    DEFAULT_STORAGE_ENGINE: (
        r"SYNCED|rocksdict-config\.json",
        r"CURRENT|IDENTITY|LOCK|LOG.*|(MANIFEST|OPTIONS|STAGED)-.*|\d+\.(log|log\.cut|sst|dbtmp)",
    ),
    "sqlite": (r"store\.db", r"lock|store\.db-.*|staged-.*"),
}
#: Files that belong to the file system or to a desktop.
_NO_DATA = r"lost\+found|\.nfs.*|\.snapshots?|\.DS_Store|\.(git)?keep"

_WAY_TO_CHANGE = (
    "To change engines, run `registry snapshot save` on the old engine, stop this server, move {} "
    "away, and start it with the new engine. A single server then needs `registry snapshot "
    "restore`. In a cluster, change one server at a time, without -bootstrap: the leader sends the "
    "data. See `registry docs operations`"
)


class _Contents(NamedTuple):
    """What the names of the files in a store's directory show."""

    marked: list[str]  # the engines that have a marker
    recognized: list[str]  # the engines of `_FILES` that have files
    unknown_files: list[str]


def validate_storage_engine(config: AgentConfig, plugins: Plugins) -> None:
    """Raise `ConfigError` if the engine is missing or contradicts the store. It changes nothing."""
    plugins.storage_engine(config.engine_name)
    # `registry validate` does not see the flag -server, so the setting alone counts too.
    if (config.server or config.storage_engine) and config.data_dir and not config.dev_mode:
        # After a run of Consul, our files stay at the top until the start moves them.
        is_at_top = os.path.exists(Path(config.data_dir, LAYOUT_FILE))
        own = Path(config.data_dir) if is_at_top else own_directory(config.data_dir)
        with suppress(OSError):  # `registry validate` may run as another user than the agent
            _choose(config.storage_engine, own / "store", _contents(own / "store"), plugins)


def open_with_own_engine(setting: str, directory: Path, plugins: Plugins) -> Store:
    """Open or create the store, and mark its engine. `setting` is "" if absent.

    Raises `ConfigError`, which leaves the directory unchanged, or `StorageError`.
    """
    try:
        found = _contents(directory)
        engine = _choose(setting, directory, found, plugins)
        is_expected = engine.name in found.recognized and (
            engine.name == (setting or DEFAULT_STORAGE_ENGINE)
        )
        if any(found) and not found.marked and not is_expected:
            _validate_finds_data(engine, directory)
        if engine.name not in found.marked:
            validate_engine_sizes(engine, directory.parent)
        store: Store = engine.open(directory)
        try:
            if engine.durable and found.marked != [engine.name]:
                _mark(directory, engine.name, found.marked)
        except OSError:
            store.close()
            raise
    except OSError as error:
        raise StorageError(
            f"data directory {directory}: cannot be read and written by this user: check its "
            f"owner, permissions and free space ({error.strerror})"
        ) from error
    return store


def validate_engine_sizes(engine: StorageEngine, parent: Path | None = None) -> None:
    """Raise `ConfigError` if a plugin's engine cannot store all that a client may write.

    The dry run uses a temporary store in `parent`, by default in TMPDIR.
    """
    if not isinstance(engine, IsolatedEngine):
        return
    if parent is not None:
        make_private_directory(parent)
    with tempfile.TemporaryDirectory(prefix="store-trial-", dir=parent) as scratch:
        if error := sizes_error(engine.open_unwrapped(Path(scratch, "store"))):
            raise _refusal(
                f"the storage engine {engine.name} {error}. One request could stop this server: "
                "choose another engine, or correct its plugin (see `registry docs plugin-recipes`)"
            )


def _contents(directory: Path) -> _Contents:
    try:
        names = sorted(each.name for each in directory.iterdir())
    except FileNotFoundError, NotADirectoryError:
        names = []
    markers = [name for name in names if name.startswith(MARKER_PREFIX)]
    recognized = [
        engine
        for engine, (identifying, _) in _FILES.items()
        if any(re.fullmatch(identifying, name) for name in names)
    ]
    known = "|".join([_NO_DATA, *(pattern for each in recognized for pattern in _FILES[each])])
    return _Contents(
        [unquote(name.removeprefix(MARKER_PREFIX)) for name in markers],
        recognized,
        [name for name in names if name not in markers and not re.fullmatch(known, name)],
    )


def _choose(setting: str, directory: Path, found: _Contents, plugins: Plugins) -> StorageEngine:
    """Return the engine, as far as the names of the files tell. Raises `ConfigError`."""
    if not any(found):
        return plugins.storage_engine(setting or DEFAULT_STORAGE_ENGINE)
    names = found.marked or found.recognized
    unknown_files = [] if found.marked else found.unknown_files
    owners = [f"the storage engine {name}" for name in names]
    if unknown_files:
        owners.append(f"an unknown storage engine (such as {unknown_files[0]!r})")
    fact = f"{directory} has files of {' and of '.join(owners)}"
    is_clear = len(names) == 1 and not unknown_files
    remedy = f"Set storage_engine to {names[0] if is_clear else 'the engine that has your data'}"
    if not setting:
        if not is_clear:
            raise _refusal(f"{fact}. {remedy}")
        try:
            return plugins.storage_engine(names[0])
        except ConfigError as error:
            raise _refusal(f"{fact}, but {error.reason}. Install and enable its plugin") from None
    engine = plugins.storage_engine(setting)
    # A plugin's engine may use any file names, so `_validate_finds_data` judges it.
    may_be_owner = not found.marked and engine.durable and setting not in _FILES
    if setting in names or may_be_owner:
        return engine
    if setting in found.recognized:
        remedy += f", or delete {_marker(directory, names[0])} to use the files of {setting} there"
    way = _WAY_TO_CHANGE.format(directory)
    raise _refusal(f"{fact}, but the setting is {setting}. {remedy}. {way}")


def _validate_finds_data(engine: StorageEngine, directory: Path) -> None:
    """Raise `ConfigError` unless the engine finds data. It opens a copy, because opening writes."""
    try:
        with tempfile.TemporaryDirectory(prefix="registry-store-") as scratch:
            copy = Path(scratch, "store")
            shutil.copytree(directory, copy, ignore=shutil.ignore_patterns("lost+found"))
            with closing(engine.open(copy)) as store:
                keys = {key for key, _ in store.scan(b"", limit=2)}
    except (OSError, StorageError) as error:
        raise _refusal(
            f"cannot try the storage engine {engine.name} on a copy of {directory} in TMPDIR "
            f"({str(error)[:300]}). If this engine wrote the store, create the empty file "
            f"{_marker(directory, engine.name)}. Otherwise correct storage_engine"
        ) from error
    if keys <= {FORMAT_KEY}:
        raise _refusal(
            f"the storage engine {engine.name} finds no data in the files of {directory}. Set "
            f"storage_engine to the engine that wrote them. {_WAY_TO_CHANGE.format(directory)}"
        )


def _mark(directory: Path, name: str, marked: list[str]) -> None:
    """Make `name` the only marked engine, durably."""
    make_private_directory(directory)  # an engine may keep its data elsewhere
    open(_marker(directory, name), "wb", opener=open_private).close()
    for other in set(marked) - {name}:
        _marker(directory, other).unlink(missing_ok=True)
    sync_directory(directory)
    sync_directory(directory.parent)


def _marker(directory: Path, name: str) -> Path:
    return directory / (MARKER_PREFIX + quote(name, safe=""))


def _refusal(reason: str) -> ConfigError:
    return ConfigError(reason, field="storage_engine")
