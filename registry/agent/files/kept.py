"""Stores the last good version of each configuration file in the data directory."""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from registry.config.data_dir import has_consul_run, own_directory
from registry.config.error_collector import ErrorCollector
from registry.config.files import ConfigSource, Content, placeholder, read_source
from registry.config.flags import AgentFlags
from registry.config.formats import Load
from registry.errors import ConfigError
from registry.runtime.checksummed_files import checksum
from registry.runtime.private_files import replace_private_file, sync_directory

logger = logging.getLogger("registry.agent")

KEPT_FILE = "last-good-files"

#: The text of each file by its absolute path. A file with settings has None, because an agent never
#: starts with an old version of its settings.
_Texts = dict[bytes, str | None]


def store_versions(data_dir: Path, versions: Mapping[str, ConfigSource]) -> None:
    """Replace the stored versions if they differ. Blocks. A failure is only logged."""
    texts: _Texts = {
        _key(name): each.text if each.content is Content.DEFINITIONS else None
        for name, each in versions.items()
    }
    if texts == _read_texts(data_dir):
        return
    content = msgspec.msgpack.encode(texts)
    try:
        replace_private_file(data_dir / KEPT_FILE, checksum(content) + b" " + content)
        sync_directory(data_dir)
    except OSError as error:
        logger.warning("cannot store the last good versions of the files: error=%s", error)
        with suppress(OSError):
            (data_dir / KEPT_FILE).unlink()  # an outdated version must not return at a restart


def stored_versions(
    flags: AgentFlags, formats: Mapping[str, Load], sources: Sequence[ConfigSource]
) -> dict[str, ConfigSource] | None:
    """Return the last good versions of `sources` by name, or None if no agent has stored any."""
    data_dir = ""
    for source in sources:
        data_dir = source.decoded.values.get("data_dir", data_dir)
    if flags.dev or not data_dir or has_consul_run(data_dir):
        return None
    if (texts := _read_texts(own_directory(data_dir))) is None:
        return None
    versions = {}
    for source in (each for each in sources if _key(each.name) in texts):
        suffix = f".{flags.config_format}" if flags.config_format else Path(source.name).suffix
        versions[source.name] = _version(source, texts[_key(source.name)], formats.get(suffix))
    return versions


def _version(current: ConfigSource, text: str | None, load: Load | None) -> ConfigSource:
    if text is not None and load is not None:
        errors = ErrorCollector()
        with suppress(ConfigError):
            version = read_source(current.name, text, load(Path(current.name), text), errors)
            errors.raise_any()
            return replace(version, is_file=True)
    return placeholder(current.name, Content.SETTINGS)


def _key(name: str) -> bytes:
    return os.fsencode(os.path.abspath(name))


def _read_texts(data_dir: Path) -> _Texts | None:
    """Return None if the file is missing or damaged."""
    try:
        crc, _, content = (data_dir / KEPT_FILE).read_bytes().partition(b" ")
        return msgspec.msgpack.decode(content, type=_Texts) if crc == checksum(content) else None
    except (OSError, msgspec.DecodeError):
        return None
