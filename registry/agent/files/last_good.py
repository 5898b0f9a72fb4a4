"""Stores the last good version of each configuration file in the data directory."""

import logging
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from registry.config.data_dir import has_consul_run, own_directory
from registry.config.error_collector import ErrorCollector
from registry.config.file_rules import Unclear
from registry.config.files import (
    ConfigSource,
    Content,
    Unreadable,
    digest_of,
    placeholder,
    read_source,
)
from registry.config.flags import AgentFlags
from registry.config.formats import Load
from registry.config.validation_report import KeyReport, file_and_line, of_warning
from registry.errors import ConfigError
from registry.escapes import escape_bytes
from registry.runtime import start_state
from registry.runtime.checksummed_files import checksum
from registry.runtime.private_files import replace_private_file, sync_directory
from registry.values.text.suffixes import format_suffix

logger = logging.getLogger("registry.agent")

LAST_GOOD_FILE = "last-good-files"

_EMPTIED = (
    "the file is empty, so the agent would lose its settings; write it again. "
    "To drop the settings, delete the file or write {} into it"
)
_SKIPPED = (
    "this file had settings and is no longer read, because it is not a regular file or the plugin "
    "for its format is missing. To drop the settings, delete it"
)

#: The text of each file by its absolute path. A file with settings has None, because an agent never
#: starts with an old version of its settings.
_Texts = dict[bytes, str | None]
#: Before the path of a file with settings, this is the key of its digest. Older agents ignore it.
_DIGEST = b"sha256:"


def store_versions(data_dir: Path, versions: Mapping[str, ConfigSource]) -> None:
    """Replace the stored versions if they differ. Blocks. A failure is only logged."""
    texts: _Texts = {
        _key(name): each.text if each.content is Content.DEFINITIONS else None
        for name, each in versions.items()
    }
    of_settings = (each for each in versions.values() if each.content is not Content.DEFINITIONS)
    texts |= {_DIGEST + _key(each.name): each.digest for each in of_settings}
    if texts == _read_texts(data_dir):
        return
    content = msgspec.msgpack.encode(texts)
    try:
        replace_private_file(data_dir / LAST_GOOD_FILE, checksum(content) + b" " + content)
        sync_directory(data_dir)
    except OSError as error:
        logger.warning("cannot store the last good versions of the files: error=%s", error)
        with suppress(OSError):
            # An outdated version must not return at a restart.
            os.truncate(data_dir / LAST_GOOD_FILE, 0)


def stored_versions(
    flags: AgentFlags, formats: Mapping[str, Load], sources: Sequence[ConfigSource]
) -> dict[str, ConfigSource] | None:
    """Return the last good versions by name, or None if no agent has stored any.

    The result also has the files of settings that are not among `sources` any longer.
    """
    data_dir = ""
    for source in sources:
        data_dir = start_state.absolute(source.decoded.values.get("data_dir", data_dir))
    if flags.dev or not data_dir or has_consul_run(data_dir):
        return None
    own = own_directory(data_dir)
    if not os.path.lexists(own / LAST_GOOD_FILE):
        return None
    if (texts := _read_texts(own)) is None:  # any file may have had settings
        texts = dict.fromkeys(_key(each.name) for each in sources if each.is_file)
    versions = {}
    for source in (each for each in sources if _key(each.name) in texts):
        own_suffix = format_suffix(source.name)
        suffix = f".{flags.config_format}" if flags.config_format else own_suffix
        text = texts[_key(source.name)]
        version = _version(source, text, formats.get(suffix))
        digest = texts.get(_DIGEST + _key(source.name)) if text is None else digest_of(text)
        versions[source.name] = replace(version, stored_digest=digest or "")
    read = set(map(_key, versions))
    others = (os.fsdecode(key) for key, text in texts.items() if text is None and key not in read)
    return versions | {name: placeholder(name, Content.SETTINGS) for name in others}


def lost_settings(
    paths: Sequence[str], sources: Sequence[ConfigSource], last_good: Mapping[str, ConfigSource]
) -> dict[str, ConfigError]:
    """Return an error for each file in `paths` that had settings, still exists, and gives nothing.

    `sources` are what was read from `paths` now, and `last_good` the last good versions. Blocks.
    """
    contents = {each.name: each.content for each in sources}
    given = set(map(_key, paths))
    errors: dict[str, ConfigError] = {}
    for name in (name for name, each in last_good.items() if each.content is Content.SETTINGS):
        is_given = _key(name) in given or os.path.dirname(_key(name)) in given
        if contents.get(name) is Content.EMPTY:
            errors[name] = Unreadable(_EMPTIED, file=name)
        elif name not in contents and is_given and os.path.lexists(name):
            errors[name] = Unreadable(_SKIPPED, file=name)
    return errors


def take_unclear_that_ran(
    errors: ErrorCollector, sources: Sequence[ConfigSource], last_good: Mapping[str, ConfigSource]
) -> list[ConfigError]:
    """Remove and return the `Unclear` errors of the files that the agent has run with as they are.

    A file that was stored without a digest counts as unchanged, so that an upgrade stops no agent.
    """
    if not any(isinstance(each, Unclear) for each in errors.found):
        return []
    known = (each for each in sources if each.name in last_good)
    ran = {escape_bytes(it.name) for it in known if last_good[it.name].digest in ("", it.digest)}
    found, errors.found = errors.found, []
    taken: list[ConfigError] = []
    for each in found:
        has_run = isinstance(each, Unclear) and file_and_line(each.file or "")[0] in ran
        (taken if has_run else errors.found).append(each)
    return taken


def warning_of_unclear(error: ConfigError) -> KeyReport:
    text = f"{error.reason}. The file loads as before, but the next edit must correct this"
    return of_warning(text, "file", error.file or "")


def _version(current: ConfigSource, text: str | None, load: Load | None) -> ConfigSource:
    if current.is_clean and current.text == text:
        return current
    if text is not None and load is not None:
        errors = ErrorCollector()
        with suppress(ConfigError):
            version = read_source(current.name, text, load(Path(current.name), text), errors)
            errors.raise_any()
            return replace(version, is_file=True)
    return placeholder(current.name, Content.SETTINGS)


def _key(name: str) -> bytes:
    return os.fsencode(os.path.abspath(start_state.absolute(name)))


def _read_texts(data_dir: Path) -> _Texts | None:
    """Return None if the file is missing or damaged."""
    try:
        crc, _, content = (data_dir / LAST_GOOD_FILE).read_bytes().partition(b" ")
        return msgspec.msgpack.decode(content, type=_Texts) if crc == checksum(content) else None
    except OSError, msgspec.DecodeError:
        return None
