"""Keeps the credentials in the definition of a check out of the rows that reads return.

Agents receive whole rows, so hiding them in HTTP responses is not enough. The complete definition
is in a table that only probers and consul-esm get to read.

Only headers whose names sound secret are hidden: Consul's API returns a custom header as written.
"""

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.redaction import MASK, redact_url, redact_urls, sounds_secret
from registry.state.base import Transaction
from registry.state.catalog.records import FULL_DEFINITIONS, fold, instances_of
from registry.storage.store import Reader
from registry.values.catalog import NO_DEFINITION, Check, CheckSpec

#: The default name under which consul-esm registers itself.
ESM_SERVICE = "consul-esm"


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
    """Return a stored check with its full definition, including the credentials."""
    full = FULL_DEFINITIONS.get(reader, fold(check.node), fold(check.check_id))
    return check if full is None else replace(check, definition=full)


def may_be_esm(permissions: Permissions, reader: Reader) -> bool:
    """Whether the caller may be consul-esm: that service exists, and the token may write it."""
    may_register = permissions.enforced.would_allow("service", ESM_SERVICE, "write")
    return may_register and any(instances_of(reader, ESM_SERVICE))


def as_esm_reads(permissions: Permissions, reader: Reader, check: Check) -> Check:
    """Add the check's credentials if consul-esm's token may write the check's node and service."""
    if check.definition == NO_DEFINITION or not permissions.enforced.would_allow(
        "node", check.node, "write"
    ):
        return check
    if check.service_id and not permissions.enforced.would_allow(
        "service", check.service_name, "write"
    ):
        return check
    return replace(with_credentials(reader, check), shows_credentials=True)


def store_credentials(tx: Transaction, check: Check, existing: Check | None) -> tuple[Check, bool]:
    """Move a check's credentials into their own table.

    Returns the check without credentials, and whether new credentials were stored.

    If a client reads a check and writes it back unchanged, the stored credentials are kept. Any
    change to the definition drops them, so that they cannot be redirected to another target.
    """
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
