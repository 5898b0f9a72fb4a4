"""Drafts a release that sets or drops overrides and secrets."""

import hmac
import re
import uuid
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from registry.appconfig.files.profile_selection import (
    validate_name,
)
from registry.appconfig.revisions import comparison, set_effects
from registry.appconfig.revisions.revision import (
    EMPTY,
    Assignment,
    Override,
    Revision,
    scope_of,
    value_bytes,
)
from registry.characters import is_printable
from registry.errors import InvalidInput, NotFound, SecretUnavailable
from registry.features.appconfig.plan.attempt import Attempt
from registry.features.appconfig.plan.draft import AppDraft
from registry.features.appconfig.plan.set_targets import (
    unknown_application_error,
    unknown_profile_error,
)
from registry.features.appconfig.rollout.canary_selection import grouped
from registry.features.appconfig.rollout.fleet import reported_profiles
from registry.features.appconfig.tables.edits import Edit, Target
from registry.features.appconfig.tables.objects import (
    SECRET,
    Stored,
    get_revision,
    packed_object,
)
from registry.features.appconfig.tables.permissions import (
    secret_key,
)
from registry.runtime.sandbox import in_sandbox
from registry.storage.store import Reader
from registry.values.text.quote import first_few

#: The limit for the value of an override or a secret.
VALUE_BYTES_MAX: Final = 32 << 10
_PROFILES_NAMED_MAX: Final = 3


class Cipher(Protocol):
    """Encrypts and decrypts the secret of a key name."""

    async def encrypt(self, key: bytes, plain: bytes, /) -> bytes: ...

    async def decrypt(self, key: bytes, raw: bytes, /) -> bytes: ...


async def draft_assignments(
    attempt: Attempt, stamp: Override, cipher: Cipher | None, *, is_from_plugin: bool
) -> None:
    """Draft changes of overrides. New overrides take their time, author and message from `stamp`.

    A plugin copies secrets as they are, and nobody could give it a flag. So its secrets may replace
    any value, and may be hidden by others. They always make a release, which records their version.
    """
    assignments = attempt.proposal.assignments
    for each in assignments:
        _validate_assignment(each)
    if not is_from_plugin:
        _validate_unambiguous(assignments)
    by_application = grouped(assignments, lambda each: each.application)
    attempt.plan.claims = sorted(by_application)
    attempt.validate_right(by_application)
    for app, own in sorted(by_application.items()):
        draft = await attempt.read(attempt.load, app)
        await attempt.read(_validate_targets, attempt, draft, own, not is_from_plugin)
        draft.edit = _edit_of(draft, own)
        known = {} if is_from_plugin else await attempt.read(_readable_secrets, attempt, draft)
        make = partial(_override, attempt, stamp, cipher, known)
        pair = await attempt.read(_pair, attempt, draft)
        pair = replace(pair, new=await _assigned(attempt, draft, pair, own, make))
        checks_types = not is_from_plugin
        checks_reach = checks_types and attempt.has_level_7 and not attempt.proposal.keeps_own
        draft.new = await in_sandbox(
            attempt.tenant, set_effects.checked, pair, own, checks_types, checks_reach
        )
        # Remove an empty application that has no repository, because no prune would remove it.
        draft.is_removal = draft.new == EMPTY and not draft.current.repository


def _pair(attempt: Attempt, draft: AppDraft, reader: Reader) -> comparison.RevisionPair:
    base = draft.base
    texts = {each.digest for each in base.content.files if each.role == "values"}
    objects = attempt.draft.packed(comparison.needed_objects(base) | texts, reader)
    reported = reported_profiles(reader, draft.app)[: comparison.REPORTED_MAX]
    return comparison.RevisionPair(draft.app, base, base, objects, attempt.draft.secrets, reported)


async def _assigned(
    attempt: Attempt,
    draft: AppDraft,
    pair: comparison.RevisionPair,
    assignments: list[Assignment],
    make: Callable[[Assignment, str], Awaitable[Override]],
) -> Revision:
    """Return the draft's base with the assignments as its newest overrides."""
    values = await in_sandbox(attempt.tenant, set_effects.typed, pair, assignments)
    overrides = {each.target: each for each in draft.base.overrides}
    unfinished = {target for each in draft.unfinished_edits for target in each.targets}
    for each, value in zip(assignments, values, strict=True):
        target = each.profile, each.name
        old = overrides.pop(target, None)
        if each.value is None:
            if old is None and target not in unfinished:
                raise NotFound(_no_override_text(each, draft.base))
            continue
        if value_bytes(value) > VALUE_BYTES_MAX:
            raise InvalidInput(
                f"the value of {_place_of(each)} has over {VALUE_BYTES_MAX >> 10} KiB"
            )
        overrides[target] = await make(each, value)
    return replace(draft.base, overrides=tuple(overrides.values()))


def _place_of(each: Assignment) -> str:
    return f"{each.name} in {each.application} ({scope_of(each.profile)})"


def _no_override_text(wanted: Assignment, revision: Revision) -> str:
    """Say that there is nothing to unset, and with which flag the same name is set."""
    text = f"there is no override of {_place_of(wanted)}"
    profiles = sorted(each.profile for each in revision.overrides if each.name == wanted.name)
    if flags := [f"with -profile={each}" if each else "without -profile" for each in profiles]:
        return f"{text}. It is set {first_few(flags, _PROFILES_NAMED_MAX)}"
    return f"{text}: see `registry release status {wanted.application}`"


def _validate_unambiguous(assignments: Iterable[Assignment]) -> None:
    """Raise `InvalidInput` if a setting is given two values, since only one could be served."""
    values: dict[tuple[str, str, str], str] = {}
    for each in assignments:
        target = each.application, each.profile, each.name
        if each.value is not None and values.setdefault(target, each.value) != each.value:
            raise InvalidInput(f"{_place_of(each)} is given two different values: leave one out")


def _validate_targets(
    attempt: Attempt,
    draft: AppDraft,
    assignments: list[Assignment],
    can_force: bool,
    reader: Reader,
) -> None:
    """Raise `InvalidInput` or `NotFound` for what is probably not the place that the user means."""
    app = draft.app
    if not (values := [each for each in assignments if each.value is not None]):
        return
    if not attempt.proposal.is_forced:
        profiles = {each.profile for each in values} - {""}
        if error := unknown_application_error(
            attempt.permissions, draft, reader, can_force=can_force
        ) or unknown_profile_error(draft, profiles, reader, can_force=can_force):
            raise InvalidInput(error)
        # A secret may come before the first release of files, whose schema may require that secret.
        if not (draft.base.content.files or all(each.is_secret for each in values)):
            raise NotFound(f"there is no configuration for {app}: release its files first")
    dropped = {(each.profile, each.name) for each in assignments if each.value is None}
    secrets = draft.secret_targets - dropped | {
        (it.profile, it.name) for it in values if it.is_secret
    }
    by_name = {_plain_name(name): (profile, name) for profile, name in sorted(secrets)}
    for each in (it for it in values if by_name and not it.is_secret):
        if known := min(by_name.keys() & map(_plain_name, _names_in(each)), default=""):
            profile, name = by_name[known]
            raise InvalidInput(f"{name} in {app} ({scope_of(profile)}) is a secret: use -secret")


def _plain_name(name: str) -> str:
    """Give `db.password`, `Db:Password` and `DB_PASSWORD` one spelling."""
    return re.sub(r"[\W_]", "", name).lower() or name


def _names_in(assignment: Assignment) -> list[str]:
    """Return the assignment's name, and the names within its value if that is a JSON mapping."""
    found: list[tuple[str, object]] = [(assignment.name, None)]
    with suppress(msgspec.DecodeError, RecursionError):
        found = [(assignment.name, msgspec.json.decode((assignment.value or "")[:VALUE_BYTES_MAX]))]
    for name, value in found:
        if isinstance(value, dict):
            found += ((f"{name}.{key}", each) for key, each in value.items())
    return [name for name, _ in found]


def _edit_of(draft: AppDraft, assignments: list[Assignment]) -> Edit:
    """Return what the assignments set. Dropping a secret counts as setting a secret."""
    secrets = {each.target for each in draft.base.overrides if each.secret}
    secrets.update(target for each in draft.unfinished_edits for target in each.secrets)
    last = {(each.profile, each.name): each for each in assignments}
    secrets.update(target for target, each in last.items() if each.is_secret)
    return Edit(
        plain=tuple(sorted(last.keys() - secrets)), secrets=tuple(sorted(last.keys() & secrets))
    )


def _validate_assignment(each: Assignment) -> None:
    validate_name(each.application)
    if each.profile:
        validate_name(each.profile)
    if not (each.name and is_printable(each.name)):
        raise InvalidInput("an override needs a name, without control characters")
    if each.is_secret and not each.value:
        raise InvalidInput(f"the secret {each.name} is empty")


def _readable_secrets(
    attempt: Attempt, draft: AppDraft, reader: Reader
) -> dict[Target, dict[str, bytes]]:
    """Return the ciphertexts, by id, of the present and coming values of the secrets being set.

    Only those that the token may read count, or "no change" would confirm a guessed secret.
    """
    readable = {
        target
        for target in draft.edit.secrets
        if attempt.permissions.would_allow("key", secret_key(draft.app, *target), "read-secret")
    }
    found: dict[Target, dict[str, bytes]] = {}
    queued = (get_revision(reader, each.revision) for each in draft.queue)
    for revision in (draft.base, draft.pending_revision, *queued) if readable else ():
        for each in (it for it in revision.overrides if it.secret and it.target in readable):
            found.setdefault(each.target, {})[each.secret] = packed_object(reader, each.secret)
    return found


async def _equal_secret(cipher: Cipher, key: bytes, known: dict[str, bytes], value: str) -> str:
    """Return the id of the known secret that has this value, or ""."""
    for secret_id, sealed in known.items():
        with suppress(SecretUnavailable):  # a secret whose key is lost must be set anew
            if hmac.compare_digest(await cipher.decrypt(key, sealed), value.encode()):
                return secret_id
    return ""


async def _override(
    attempt: Attempt,
    stamp: Override,
    cipher: Cipher | None,
    known: dict[Target, dict[str, bytes]],
    wanted: Assignment,
    value: str,
) -> Override:
    override = replace(stamp, name=wanted.name, profile=wanted.profile)
    if not wanted.is_secret:
        return replace(override, value=value)
    if cipher is None:
        raise InvalidInput("secrets need access control: set acl.enabled")
    key = secret_key(wanted.application, wanted.profile, wanted.name)
    secret_id = await _equal_secret(cipher, key, known.get(override.target, {}), value)
    if not secret_id:
        secret_id = SECRET + uuid.uuid4().hex
        attempt.draft.objects[secret_id] = Stored(await cipher.encrypt(key, value.encode()), key)
    attempt.draft.secrets[secret_id] = value
    return replace(override, secret=secret_id)
