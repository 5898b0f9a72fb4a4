"""Releases the newest version of each path, once.

The plugin's store has the last released version of each path. If a leader fails between a release
and that record, the next leader repeats `set_secrets`, which returns the first release. Records
are written by compare-and-swap, so a deposed leader cannot put an older record back.

Versions are ordered by their time of creation. Their numbers start again when a path is deleted
with its metadata, and repeat after Vault is restored from a backup.
"""

import asyncio
import hashlib
import json
from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from registry.errors import InvalidInput, PermissionDenied, RegistryError
from registry.hooks import Finding, PluginContext

from .settings import FollowedPath, Settings
from .vault import Metadata, ReadError, VaultUnavailable, Version, read_newest

TAKEN_BACK: Final = ("failed", "unconfirmed", "aborted")
#: The states that can still change. A replaced release can be rolled back with its successor.
PENDING: Final = ("waiting", "running", "replaced")


class Record(msgspec.Struct, frozen=True):
    """The last released version of a path. It outlives the release, and is not encrypted."""

    metadata: Metadata
    release: int
    state: str  # of the release, when it was last seen


class Follower:
    """Follows all paths during one leadership."""

    def __init__(self, context: PluginContext[Settings]) -> None:
        self._context = context

    @property
    def pause_s(self) -> float:
        return self._context.settings.interval_s

    async def look(self) -> list[Finding]:
        """Release what is new in Vault, and return what the operator should know."""
        settings = self._context.settings
        try:
            findings = [await self._look_at(settings, path) for path in settings.paths]
        except VaultUnavailable as error:
            return [_warning(f"{error} Applications keep their secrets.", error.remedy)]
        return [each for each in findings if each]

    async def _look_at(self, settings: Settings, path: FollowedPath) -> Finding | None:
        """Turn a path's errors into a finding, so that the other paths go on."""
        failed = f"Vault's {path.name} cannot be released to {path.target}"
        try:
            newest = await asyncio.to_thread(read_newest, settings, path)
            return await self._release_if_new(path, newest)
        except VaultUnavailable:
            raise
        except ReadError as error:
            return _warning(str(error), error.remedy)
        except PermissionDenied as error:
            return _warning(
                f"{failed}: {error}.",
                f'Give the path a token that may write key_prefix "config/{path.application}/".',
            )
        except RegistryError as error:
            return _warning(f"{failed}: {error}.", "Correct that. The leader keeps trying.")

    async def _release_if_new(self, path: FollowedPath, newest: Version) -> Finding | None:
        store = self._context.store
        entry = await store.get(_key(path))
        last = msgspec.json.decode(entry.value, type=Record) if entry else None
        subject = f"Version {newest.metadata.version} of Vault's {path.name}"

        if newest.data is None:
            return _note(
                f"{subject} is deleted. {path.target} keeps its secrets.",
                "Write a new version, or take the path out of the plugin's settings.",
            )
        if last and newest.metadata == last.metadata:
            record = await self._with_current_state(path, last)
        elif last and newest.metadata.created_time <= last.metadata.created_time:
            return _warning(
                f"{subject} is older than the last version that was released to {path.target}.",
                "To release its values, write them as a new version.",
            )
        elif _is_other_rollout_running(await self._states(path), last):
            return _note(
                f"{subject} waits for another rollout of {path.application}.",
                f"Keep the old secrets valid. See `registry release status {path.application}`.",
            )
        else:
            record = await self._release(path, newest.metadata, newest.data)

        if record != last:
            index = entry.modify_index if entry else 0
            await store.put(_key(path), msgspec.json.encode(record), cas=index)
        if record.state in TAKEN_BACK:
            return _note(
                f"{subject} was rolled back for {path.target}, as release {record.release}.",
                "Keep the old secrets valid, and write a new version.",
            )
        return None

    async def _with_current_state(self, path: FollowedPath, record: Record) -> Record:
        if record.state not in PENDING:
            return record
        states = await self._states(path)
        return msgspec.structs.replace(record, state=states.get(record.release, record.state))

    async def _states(self, path: FollowedPath) -> dict[int, str]:
        """Return the state of each stored release of the application, except for held files."""
        history = self._context.api.releases.as_client(path.token).history(path.application)
        return {each.release: each.state for each in await history if not each.is_held}

    async def _release(
        self, path: FollowedPath, metadata: Metadata, fields: Mapping[str, object]
    ) -> Record:
        version = f"{path.name} v{metadata.version} of {metadata.created_time.isoformat()}"
        made = await self._context.api.releases.as_client(path.token).set_secrets(
            path.application, _secrets(fields), profile=path.profile, version=version
        )
        self._context.logger.info("%s is release %d of %s", version, made.release, path.target)
        return Record(metadata, made.release, made.state)


def _is_other_rollout_running(states: Mapping[int, str], last: Record | None) -> bool:
    """Whether new secrets would join another change, and be rolled back if that change fails."""
    if last and states.get(last.release) == "running":
        return False  # other changes wait for this path's rollout, which a new version replaces
    return "running" in states.values()


def _secrets(fields: Mapping[str, object]) -> dict[str, str]:
    """Return the secrets by name. Raises `InvalidInput` if one field would hide another."""
    secrets: dict[str, str] = {}
    for name, text in _flatten(fields):
        if secrets.setdefault(name, text) != text:
            raise InvalidInput(f"{name!r} has two values, in a nested and in a dotted field")
    return secrets


def _flatten(fields: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield the name and text of each secret. Raises `InvalidInput` for a list or null."""
    for name, value in fields.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{name}.")
        elif isinstance(value, str):
            yield prefix + name, value
        elif isinstance(value, bool | int | float):
            yield prefix + name, json.dumps(value)
        else:
            raise InvalidInput(f"the field {prefix + name!r} must be text, not a list or null")


def _key(path: FollowedPath) -> str:
    """The key of a path's record. It leaves out Vault's address, which may change."""
    identity = msgspec.json.encode([path.name, path.application, path.profile])
    return hashlib.sha256(identity).hexdigest()


def _warning(text: str, remedy: str) -> Finding:
    return Finding(severity="warning", text=text, remedy=remedy)


def _note(text: str, remedy: str) -> Finding:
    return Finding(severity="note", text=text, remedy=remedy)
