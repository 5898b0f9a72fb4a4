"""Keeps the credentials in the definition of a check out of the rows that reads return.

Agents receive whole rows, so hiding them in HTTP responses is not enough. The complete definition
is in a table that no query reads.
"""

from __future__ import annotations

from msgspec.structs import replace

from registry.redaction import MASK, redact_url, redact_urls, sounds_secret
from registry.state.base import Transaction
from registry.state.catalog.records import FULL_DEFINITIONS, fold
from registry.state.level import RELEASE_LEVEL, has_level
from registry.storage.store import Reader
from registry.values.catalog import Check, CheckSpec


def without_credentials(spec: CheckSpec) -> CheckSpec:
    return replace(
        spec,
        http=redact_url(spec.http),
        grpc=redact_url(spec.grpc),
        script_args=spec.script_args and tuple(map(redact_urls, spec.script_args)),
        header=spec.header
        and {name: [MASK] if sounds_secret(name) else each for name, each in spec.header.items()},
    )


def with_credentials(reader: Reader, check: Check) -> Check:
    """Return a stored check with the definition that was registered."""
    full = FULL_DEFINITIONS.get(reader, fold(check.node), fold(check.check_id))
    return check if full is None else replace(check, definition=full)


def store_credentials(tx: Transaction, check: Check, existing: Check | None) -> tuple[Check, bool]:
    """Return the check for the catalog, and whether its credentials have changed.

    A definition that is written back as it was read keeps its credentials. Any other loses them,
    so that they cannot be sent to another target.
    """
    if not has_level(tx, RELEASE_LEVEL):
        return check, False
    key = fold(check.node), fold(check.check_id)
    before = FULL_DEFINITIONS.get(tx, *key)
    if before and existing and check.definition in (before, existing.definition):
        return replace(check, definition=existing.definition), False
    shown = without_credentials(check.definition)
    if shown != check.definition:
        FULL_DEFINITIONS.put(tx, check.definition, *key)
        return replace(check, definition=shown), True
    FULL_DEFINITIONS.delete(tx, *key)
    return check, False
