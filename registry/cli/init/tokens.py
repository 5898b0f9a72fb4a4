"""Creates the tokens of a directory that its cluster lacks, except those that were revoked.

A token is missing after a restore, and also after an operator has deleted it. To tell these apart,
the cluster keeps a record of the tokens that it has had. A restore rolls back both the record and
the tokens, while a deleted token stays in the record. The record is a policy that has only
comments, because only those who may create tokens can change a policy. The directory notes each
deletion that the command has seen, so that a later restore does not hide it.

A host has one token. So the command deletes the tokens of a host that was replaced or removed, and
does so again if a restore brings them back. It deletes only tokens that are in the record.
"""

import hashlib
import math
from collections.abc import Collection, Iterable, Mapping

import msgspec

from registry.cli.acl.changes import ensure_policy, find_policies, token_change, token_deletion
from registry.cli.acl.ensure import tokens_by_secret
from registry.cli.acl.objects import Fields
from registry.cli.output import warn
from registry.client import Client

_RECORD = "registry-init-record"
_DESCRIPTION = "Grants nothing. `registry init` does not create the tokens with these digests again"


class Revocations(msgspec.Struct, frozen=True):
    """The digests of the tokens that were seen to be deleted, and must not be created again."""

    deleted: frozenset[str] = frozenset()


def digest(token: Fields) -> str:
    return hashlib.sha256(token["SecretID"].encode()).hexdigest()[:12]


def create_tokens(
    server: Client, wanted: Mapping[str, Fields], revived: Collection[str], known: Revocations
) -> tuple[list[str], Revocations]:
    """Create the missing tokens, except those that an operator has deleted.

    Returns the names of the skipped tokens, and `known` with the digests of all deleted tokens
    added. Tokens named in `revived` are created even if they were deleted. The former tokens of
    replaced and removed hosts are deleted. Raises the errors of `Client`.
    """
    record = _read_record(server)
    existing = tokens_by_secret(server)
    revoked = []
    deleted = known.deleted - {digest(wanted[it]) for it in revived}
    present = {digest(token) for token in wanted.values() if token["SecretID"] in existing}
    missing = (record | deleted) - present
    for name, token in wanted.items():
        if digest(token) in missing and name not in revived:
            revoked.append(name)
            continue
        if digest(token) in deleted:
            warn(f"The deleted token of {name} exists again. Delete it, or add -revive={name}.")
        if change := token_change(token, existing):
            change.make(server)
        record.add(digest(token))
    ensure_policy(server, _RECORD, "".join(f"# {each}\n" for each in sorted(record)), _DESCRIPTION)
    current = [token for name, token in wanted.items() if name not in revoked]
    former = _replaced(current, existing, record)
    unwanted = deleted - {digest(token) for token in wanted.values()}
    former |= {secret: token for secret, token in existing.items() if digest(token) in unwanted}
    delete_tokens(server, former.values())
    gone = [*former.values(), *(wanted[it] for it in revoked)]
    return revoked, Revocations(deleted | set(map(digest, gone)))


def host_tokens(
    server: Client, datacenter: str, names: Collection[str], wanted: Mapping[str, Fields]
) -> dict[str, list[Fields]]:
    """Return the existing tokens that `init` has made for each of these hosts."""
    ours = _read_record(server) | {digest(token) for token in wanted.values()}
    tokens = [each for each in tokens_by_secret(server).values() if digest(each) in ours]
    return {name: [it for it in tokens if _node_of(it) == (name, datacenter)] for name in names}


def delete_tokens(server: Client, tokens: Iterable[Fields]) -> None:
    for token in tokens:
        token_deletion(token).make(server)


def _read_record(server: Client) -> set[str]:
    return set(find_policies(server, _RECORD)[_RECORD].get("Rules", "").split()) - {"#"}


def _node_of(token: Fields) -> tuple[str, str] | None:
    """Return the name and datacenter of the host whose token this is."""
    identities = token.get("NodeIdentities") or []
    return (identities[0]["NodeName"], identities[0]["Datacenter"]) if identities else None


def _replaced(
    current: Iterable[Fields], existing: Mapping[str, Fields], record: Collection[str]
) -> dict[str, Fields]:
    """Return the recorded tokens that are older than the current token of their host.

    A newer token stays, because it shows that this copy of the directory is outdated.
    """
    created_at = {
        node: existing.get(token["SecretID"], {}).get("CreateIndex", math.inf)
        for token in current
        if (node := _node_of(token))
    }
    return {
        secret: token
        for secret, token in existing.items()
        if (node := _node_of(token))
        and digest(token) in record
        and token["CreateIndex"] < created_at.get(node, 0)
    }
