"""Creates the tokens of a directory that its cluster lacks, except those that were revoked.

A token is missing after a restore, and also after an operator has deleted it. To tell these apart,
the cluster keeps a record of the tokens that it has had. A restore takes the record back together
with the tokens, and a deletion does not. The record is a policy that has only comments, because
only those who may create tokens can change a policy.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping

from registry.cli.acl.ensure import ensure_policy, ensure_token, find_policy, tokens_by_secret
from registry.cli.acl.objects import Fields
from registry.client import Client

_RECORD = "registry-init-record"
_DESCRIPTION = "Grants nothing. `registry init` does not create the tokens with these digests again"


def create_tokens(
    server: Client, wanted: Mapping[str, Fields], revived: Collection[str]
) -> list[str]:
    """Return the names of the tokens that stay revoked. Raises the errors of `Client`."""
    record = set(find_policy(server, _RECORD).get("Rules", "").splitlines())
    existing, revoked = tokens_by_secret(server), []
    for name, token in wanted.items():
        line = f"# {hashlib.sha256(token['SecretID'].encode()).hexdigest()[:12]}"
        if line in record and token["SecretID"] not in existing and name not in revived:
            revoked.append(name)
        else:
            ensure_token(server, token, existing)
            record.add(line)
    ensure_policy(server, _RECORD, "".join(f"{line}\n" for line in sorted(record)), _DESCRIPTION)
    return revoked
