"""Creates the tokens of a directory that its cluster lacks, except those that were revoked.

A token is missing after a restore, and also after an operator has deleted it. To tell these apart,
the cluster keeps a record of the tokens that it has had. A restore rolls back both the record and
the tokens, while a deleted token stays in the record. The record is a policy that has only
comments, because only those who may create tokens can change a policy. The directory notes each
deletion that the command has seen, so that a later restore does not hide it.
"""

import hashlib
from collections.abc import Collection, Mapping

import msgspec

from registry.cli.acl.ensure import ensure_policy, ensure_token, find_policy, tokens_by_secret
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

    Returns the names of the skipped tokens, and `known` with their digests added. Tokens named in
    `revived` are created even if they were deleted. Raises the errors of `Client`.
    """
    record = set(find_policy(server, _RECORD).get("Rules", "").split()) - {"#"}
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
        ensure_token(server, token, existing)
        record.add(digest(token))
    ensure_policy(server, _RECORD, "".join(f"# {each}\n" for each in sorted(record)), _DESCRIPTION)
    return revoked, Revocations(deleted | {digest(wanted[it]) for it in revoked})
