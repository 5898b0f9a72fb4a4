"""`ConsulImport`: what the core does with a data directory or a snapshot of Consul.

The core only recognizes them. This class refuses both, and the feature `from_consul` replaces it
with a subclass that imports them. The import has its own hook, apart from `AgentExtension`, because
it is needed before the agent opens its ports, and by commands that run without an agent.
"""

import hashlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, NoReturn

import msgspec

from registry.config.data_dir import IMPORTED_FILE, MEMBERS_FILE, awaits_move, own_directory
from registry.config.loader import LoadedConfig
from registry.config.validation_report import KeyReport
from registry.config.values import AgentConfig
from registry.errors import ConfigError, Rejected, StorageError
from registry.hooks import CheckType, LoginType
from registry.plugins import Plugins
from registry.plugins.features import FeatureHook
from registry.runtime.checksummed_files import read_checksummed

if TYPE_CHECKING:  # the agent imports this module before it opens its ports
    from registry.agent.caller import Caller
    from registry.agent.snapshot_file import ConvertState
    from registry.values.consul_report import ConsulReport

_REMEDY = 'the feature "from_consul" is off: remove it from plugins.disable'


class SnapshotRefused(Rejected):
    """A snapshot of Consul cannot be imported. Nothing was restored."""


class ConsulImport:
    # Methods for Consul's data directory, in the order in which a starting agent calls them.

    def directory_error(self, config: AgentConfig) -> ConfigError | None:
        """Return an error if `data_dir` has files of Consul that prevent a start, or None."""
        if config.dev_mode or not config.data_dir:
            return None
        if awaits_move(config.data_dir):
            text = f"{config.data_dir} belongs to a Consul server, and {_REMEDY}"
            return ConfigError(text, field="data_dir")
        own = own_directory(config.data_dir)
        if own == Path(config.data_dir) or _is_imported(Path(config.data_dir), own):
            return None
        return ConfigError(
            f"{config.data_dir} has data of a Consul client that was not imported, and {_REMEDY}, "
            "or choose an empty directory",
            field="data_dir",
        )

    def service_ids(self, data_dir: str, types: Sequence[CheckType]) -> set[str]:
        """Return the services that the import will add. Raises nothing."""
        return set()

    def validate_stopped(self, data_dir: str) -> None:
        """Raise `StorageError` if Consul still runs in the directory."""

    def move_server(self, loaded: LoadedConfig, plugins: Plugins) -> None:
        """Convert a Consul server's data directory (see `awaits_move`) into this server's store.

        Blocks until the other servers agree, and must tolerate a crash at any point. Raises
        `RegistryError`.
        """

    def take_back(self, data_dir: Path) -> None:
        """Prepare a new import if Consul has run in `data_dir` again. Raises `StorageError`."""

    def import_directory(
        self, source: Path, own: Path, loaded: LoadedConfig, types: Sequence[CheckType]
    ) -> None:
        """Import new files from Consul's directory `source` into our directory `own`.

        Raises `StorageError` and `ConfigError`.
        """

    def preview(self, loaded: LoadedConfig, plugins: Plugins) -> list[KeyReport]:
        """Return what `import_directory` would import, and what not. Consul may still run."""
        return []

    # Snapshots

    def converter_of(self, caller: Caller) -> ConvertState:
        """Return a function that converts a Consul snapshot, or raises `SnapshotRefused`."""
        return lambda state, meta, throttle: _refuse_snapshot()

    def convert_offline(
        self, state: IO[bytes], meta: dict[str, Any], login_types: Callable[[], Sequence[LoginType]]
    ) -> tuple[IO[bytes], ConsulReport]:
        """Convert `state.bin`. Return our dump at offset 0, and a report on its records.

        Raises `SnapshotRefused`, `Corrupt` and `StorageError`.
        """
        _refuse_snapshot()


def _is_imported(source: Path, own: Path) -> bool:
    """Whether an import has ended, and Consul has not run since."""
    try:
        digests = imported_digests(own)
        members = source / MEMBERS_FILE
        return digests is not None and (
            not members.exists() or digests.get(MEMBERS_FILE) == digest_of(members.read_bytes())
        )
    except OSError, StorageError:
        return False  # the import will meet the same error and report it


def imported_digests(own: Path) -> dict[str, str] | None:
    """Return the digest of each imported file, by its path in Consul's directory.

    Returns None until the first import has finished. Raises `OSError` and `StorageError`.
    """
    remedy = "then start the agent: Consul's registrations replace those that were made since"
    return read_checksummed(
        own / IMPORTED_FILE, msgspec.json.Decoder(dict[str, str]).decode, remedy
    )


def digest_of(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def _refuse_snapshot() -> NoReturn:
    raise SnapshotRefused(f"it is a snapshot of Consul, and {_REMEDY}")


import_hook: FeatureHook[[], ConsulImport] = FeatureHook("registry_consul_import")


def consul_import(plugins: Plugins) -> ConsulImport:
    """Return the importer of the feature `from_consul`, or a refusing stub if it is disabled."""
    return next(iter(plugins.from_features(import_hook)), ConsulImport())
