"""The checks that tokens, policies and roles share. The error texts are part of the API."""

import re
from typing import Any, Final

from msgspec.structs import astuple, replace

from registry.acl.templates import is_identity_name, template_error
from registry.characters import fold, upper
from registry.state.acl.tables import NamedTable, canonical_bytes
from registry.state.base import Refused
from registry.storage.store import Reader
from registry.values.acl import (
    READ_ONLY_POLICY_ID,
    AclLink,
    AclRole,
    Policy,
    ServiceIdentity,
    Token,
)
from registry.values.text.quote import quote
from registry.values.text.uuids import loose_uuid_error

NAME_CHARACTERS: Final = "Only alphanumeric characters, '-' and '_' are allowed"
_POLICY_CHARACTERS: Final = "Only alphanumeric characters, a single '/', '-' and '_' are allowed"
_NAME_LENGTH_MAX: Final = {"policy": 128, "role": 256}
#: The most links or identities of one kind in a token or role. It bounds the time of a command.
_ITEMS_MAX: Final = 1000
#: The size limit of a token, policy or role. Secondary datacenters replicate each record in a
#: single command, so a record too large for a command would stop the replication.
_RECORD_BYTES_MAX: Final = 512 * 1024


def size_refusal(record: Token | Policy | AclRole) -> Refused | None:
    if len(canonical_bytes(record)) <= _RECORD_BYTES_MAX:
        return None
    return Refused(f"the object is too large: the limit is {_RECORD_BYTES_MAX} bytes", "too-large")


def lookup_error(noun: str, record_id: str) -> str | None:
    error = loose_uuid_error(record_id)
    return error and f"failed acl {noun} lookup: index error: {error}"


def is_policy_name(name: str) -> bool:
    is_short = len(name) <= _NAME_LENGTH_MAX["policy"]
    return is_short and re.fullmatch(r"[A-Za-z0-9_-]+(/[A-Za-z0-9_-]*)?", name) is not None


def naming_error(
    reader: Reader, table: NamedTable[Any], record: Policy | AclRole, *, is_new: bool
) -> str | None:
    """The error in the name or the id of a policy or role, or None."""
    noun = table.noun
    title = upper(noun[0]) + noun[1:]
    if not record.name:
        return f"Invalid {title}: no Name is set"
    if isinstance(record, Policy) and "/" in record.name:
        if not is_policy_name(record.name):
            return f"Invalid Policy: invalid Name. {_POLICY_CHARACTERS}"
        if fold(record.name).startswith("builtin/") and record.id != READ_ONLY_POLICY_ID:
            return "Invalid Policy: invalid Name. Names cannot be prefixed with 'builtin/'"
    elif (
        not re.fullmatch(r"[A-Za-z0-9_-]+", record.name)
        or len(record.name) > _NAME_LENGTH_MAX[noun]
    ):
        return f"Invalid {title}: invalid Name. {NAME_CHARACTERS}"
    if not is_new and table.get(reader, record.id) is None:
        return f"cannot find {noun} {record.id}"
    other = table.named(reader, record.name)
    if other is not None and other.id != record.id:
        subject = f"{title} with Name" if is_new else f"{noun} with name"
        return f"Invalid {title}: A {subject} {quote(record.name)} already exists"
    return None


def links_error(
    reader: Reader, table: NamedTable[Any], links: tuple[AclLink, ...], *, of_role: bool = False
) -> str | None:
    if len(links) > _ITEMS_MAX:
        return f"Too many {table.noun} links: at most {_ITEMS_MAX} are allowed"
    for link in links:
        if table.find(reader, link) is None:
            if of_role and link.id:
                return f"No such policy with ID: {link.id}"
            wanted = f"ID {quote(link.id)}" if link.id else f"name {quote(link.name)}"
            return f"No such ACL {table.noun} with {wanted}"
    return None


def identities_error(holder: Token | AclRole) -> str | None:
    noun = "token" if isinstance(holder, Token) else "role"
    kinds = holder.service_identities, holder.node_identities, holder.templated_policies
    if max(map(len, kinds)) > _ITEMS_MAX:
        return f"Too many identities: at most {_ITEMS_MAX} of each kind are allowed"
    for service in holder.service_identities:
        subject = f"Service identity {quote(service.service_name)}"
        if not service.service_name:
            return f"Service identity is missing the service name field on this {noun}"
        if service.datacenters and isinstance(holder, Token) and holder.local:
            return f"{subject} cannot specify a list of datacenters on a local token"
        if not is_identity_name(service.service_name):
            return f"{subject} has an invalid name. {NAME_CHARACTERS}"
    for node in holder.node_identities:
        if not node.node_name or not node.datacenter:
            field = "datacenter" if node.node_name else "node name"
            return f"Node identity is missing the {field} field on this {noun}"
        if not is_identity_name(node.node_name):
            return f"Node identity has an invalid name. {NAME_CHARACTERS}"
    return next(filter(None, map(template_error, holder.templated_policies)), None)


def with_merged_identities[Holder: (Token, AclRole)](holder: Holder) -> Holder:
    """Return the token or role without duplicate identities and templated policies.

    A list without duplicates keeps its order, because clients compare what they read with what they
    wrote. A list of identities that had duplicates is sorted.
    """
    services = holder.service_identities
    nodes = holder.node_identities
    scopes: dict[str, list[tuple[str, ...]]] = {}
    for service in services:
        scopes.setdefault(service.service_name, []).append(service.datacenters)
    if len(scopes) < len(services):
        services = tuple(
            ServiceIdentity(name, tuple(sorted(set().union(*lists))) if all(lists) else ())
            for name, lists in sorted(scopes.items())
        )
    if len(set(nodes)) < len(nodes):
        nodes = tuple(sorted(set(nodes), key=astuple))
    templated = tuple(dict.fromkeys(holder.templated_policies))
    return replace(
        holder, service_identities=services, node_identities=nodes, templated_policies=templated
    )
