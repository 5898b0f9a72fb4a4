"""Stores the protections in effect in the data directory (`registry.config.protections`)."""

import logging
from pathlib import Path

import msgspec

from registry.config.data_dir import has_consul_run, own_directory
from registry.config.protections import Protections
from registry.config.values import AgentConfig
from registry.runtime.private_files import replace_private_file, sync_directory

logger = logging.getLogger("registry.agent")

PROTECTIONS_FILE = "protections"


def store_protections(directory: Path, protections: Protections) -> None:
    """Replace the stored protections if they differ. Blocks. A failure is only logged."""
    if not protections.turned_on():
        protections = Protections()
    if protections == _read(directory):
        return
    try:
        replace_private_file(directory / PROTECTIONS_FILE, msgspec.json.encode(protections))
        sync_directory(directory)
    except OSError as error:
        logger.warning("cannot store which protections are in effect: error=%s", error)


def stored_protections(config: AgentConfig) -> Protections:
    """Return the protections of the last run in the data directory of `config`. Blocks."""
    if config.dev_mode or not config.data_dir or has_consul_run(config.data_dir):
        return Protections()
    return _read(own_directory(config.data_dir))


def _read(directory: Path) -> Protections:
    """A missing or damaged file counts as no protections. The start then writes it again."""
    try:
        return msgspec.json.decode((directory / PROTECTIONS_FILE).read_bytes(), type=Protections)
    except OSError, ValueError:
        return Protections()
