"""The last good configuration, in a file that only its user can read, and for forked children."""

import hashlib
import mmap
import os
import struct
import tempfile
import zlib
from functools import partial
from pathlib import Path
from typing import Literal
from urllib.parse import quote

import msgspec

from .client_rules.saved_copies import (
    FromOtherAgent,
    Saving,
    decode_copy,
    encode_copy,
    saving_for,
    validate_owner,
)
from .tasks import logger

#: Whether to save a configuration. True saves it unless it has secrets; "secrets" also then.
OnDisk = bool | Literal["secrets"]

#: The room for a `SharedDocument`. Only the part that is written takes memory.
SHARED_BYTES_MAX = 16 * 2**20

_HEADER = struct.Struct("II")  # the length and the checksum of a shared document


class Document(msgspec.Struct, frozen=True):
    """A configuration as the agent sent it, in JSON. `release` is None before any release."""

    body: bytes
    release: int | None
    is_canary: bool = False
    digest: str = ""
    has_secrets: bool = False


class SharedDocument:
    """The document that a process uses, in memory that its forked children can read at any time.

    The cache file would not do: it may be turned off, or the children may run as another user.
    """

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _HEADER.size + SHARED_BYTES_MAX)

    def write(self, document: Document) -> None:
        content = msgspec.msgpack.encode(document)
        record = _HEADER.pack(len(content), zlib.crc32(content)) + content[:SHARED_BYTES_MAX]
        self._memory[: len(record)] = record

    def read(self) -> Document | None:
        """Return the last document; None if there is none, or it is too large or half written."""
        length, checksum = _HEADER.unpack_from(self._memory)
        content = self._memory[_HEADER.size : _HEADER.size + length]
        if not content or zlib.crc32(content) != checksum:
            return None
        return msgspec.msgpack.decode(content, type=Document)


class LastGood:
    """The cache file of one configuration. Its methods block, and log errors instead of raising.

    `directory` may be None for the default. The file name is derived from `app` and `identity`,
    which holds the profiles and the name of the target type. `client_rules.saved_copies` has the
    rules for `agent`, `any_agent` and `keeps_secrets`.
    """

    def __init__(
        self,
        directory: Path | None,
        app: str,
        identity: object,
        agent: str,
        *,
        any_agent: bool,
        keeps_secrets: bool,
    ) -> None:
        self._path = partial(cache_path, directory, app, identity, ".json")
        self._agent = agent
        self._any_agent = any_agent
        self._keeps_secrets = keeps_secrets
        self._has_told = False

    def load(self) -> Document | None:
        try:
            with (path := self._path()).open("rb") as file:
                validate_owner(path, os.fstat(file.fileno()))
                content = file.read()
            return decode_copy(content, Document, self._agent, any_agent=self._any_agent)
        except FileNotFoundError:
            pass
        except (OSError, RuntimeError, msgspec.DecodeError) as error:
            logger.warning("cannot use the configuration on disk: %s", error)
        except FromOtherAgent as other:
            text = "the configuration on disk is from %s; only cache_any_agent=True would use it"
            logger.warning(text, other.address)
        return None

    def save(self, document: Document) -> None:
        saving = saving_for(
            is_canary=document.is_canary,
            has_secrets=document.has_secrets,
            keeps_secrets=self._keeps_secrets,
        )
        try:
            if saving is Saving.DELETE:
                self._leave_out()
            elif saving is Saving.REPLACE:
                _replace(self._path(), encode_copy(document, self._agent))
        except (OSError, RuntimeError) as error:
            logger.warning("cannot save the configuration; set REGISTRY_CACHE_DIR: %s", error)

    def _leave_out(self) -> None:
        if not self._has_told:
            self._has_told = True
            logger.warning('the configuration has secrets, so only on_disk="secrets" would save it')
        self._path().unlink(missing_ok=True)


def cache_path(directory: Path | None, name: str, identity: object, suffix: str) -> Path:
    """Return the cache file `NAME-HASH.SUFFIX`, where the hash covers `name` and `identity`.

    Raises `RuntimeError` if no cache directory is set and the home directory is unknown.
    """
    digest = hashlib.sha256(msgspec.json.encode([name, identity])).hexdigest()[:16]
    file = f"{quote(name, safe='')[:100]}-{digest}{suffix}"
    if chosen := directory or os.environ.get("REGISTRY_CACHE_DIR"):
        return Path(chosen, file)
    caches = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(caches, "registry-agent-client", file)


def _replace(path: Path, content: bytes) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor, beside = tempfile.mkstemp(dir=path.parent, prefix=".new-")  # with the mode 0600
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(descriptor)
        os.replace(beside, path)
    finally:
        Path(beside).unlink(missing_ok=True)
