"""The first objects of a cluster: two policies, the anonymous token and a management token."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from registry.acl.rules import NAMED, OPERATOR_PARTS, UNNAMED, AclRule
from registry.state.acl.tables import (
    POLICIES,
    AclDuty,
    TokenMaker,
    find_token,
    save_token,
    token_with_secret,
    with_current_links,
)
from registry.state.acl.tokens import ids_error
from registry.state.backup.restore import Indexes, last_indexes
from registry.state.base import Refused, Transaction, max_index
from registry.storage.store import Reader
from registry.values.acl import (
    ANONYMOUS_ACCESSOR,
    ANONYMOUS_SECRET,
    MANAGEMENT_POLICY_ID,
    MANAGEMENT_POLICY_NAME,
    READ_ONLY_POLICY_ID,
    READ_ONLY_POLICY_NAME,
    AclLink,
    Policy,
    Token,
)

MANAGEMENT_LINKS: Final = (AclLink(MANAGEMENT_POLICY_ID, MANAGEMENT_POLICY_NAME),)

_BOOTSTRAP_INDEX: Final = "acl-bootstrap"
_CONFIGURED: Final = "Master Token"
_BOOTSTRAPPED: Final = "Bootstrap Token (Global Management)"
_MANAGEMENT: Final = Policy(
    id=MANAGEMENT_POLICY_ID,
    name=MANAGEMENT_POLICY_NAME,
    description="Builtin Policy that grants unlimited access",
    rules="\n".join(
        [
            *(f'{resource} = "write"' for resource in UNNAMED if resource not in OPERATOR_PARTS),
            'key_prefix "" { policy = "write" secrets = "read" }',
            'service_prefix "" { policy = "write" intentions = "write" }',
            *(
                AclRule(each, "", True, "write").text
                for each in NAMED
                if each not in ("key", "service")
            ),
            # Otherwise `mesh = "read"` in a second policy would restrict a management token.
            *(f'{resource} = "write"' for resource in OPERATOR_PARTS),
        ]
    ),
)
_READ_ONLY: Final = Policy(
    id=READ_ONLY_POLICY_ID,
    name=READ_ONLY_POLICY_NAME,
    description="Builtin Policy that grants unlimited read-only access to all components",
    rules="\n".join(AclRule(each, "", True, "read").text for each in (*UNNAMED, *NAMED)),
)
_ANONYMOUS: Final = Token(
    accessor_id=ANONYMOUS_ACCESSOR, secret_id=ANONYMOUS_SECRET, description="Anonymous Token"
)


def legacy_type_of(token: Token) -> str:
    """The type with which the old endpoints show a token; "" if they do not show it.

    As in Consul, they also show the first management tokens.
    """
    is_first = token.description in (_CONFIGURED, _BOOTSTRAPPED)
    is_management = [link.id for link in token.policies] == [MANAGEMENT_POLICY_ID]
    # A clone by the old endpoints would be global and never expire.
    is_limited = token.local or token.expires_ms
    return token.legacy_type or (
        "management" if is_first and is_management and not is_limited else ""
    )


def bootstrap_index(reader: Reader) -> int:
    """The index of the last bootstrap, or 0 if a bootstrap is still allowed.

    A restore counts as one. Otherwise a snapshot without tokens would open the cluster.
    """
    restored = last_indexes(reader)
    return max_index(reader, _BOOTSTRAP_INDEX) or (0 if restored == Indexes() else restored.floor)


def close_bootstrap(tx: Transaction) -> None:
    """From now on, a bootstrap needs the reset file."""
    if not max_index(tx, _BOOTSTRAP_INDEX):
        tx.mark_changed(_BOOTSTRAP_INDEX)


class SetUpAcl(AclDuty, TokenMaker, tag="acl-set-up", frozen=True, kw_only=True):
    """Create the built-in objects that are missing. A master token counts as the bootstrap."""

    master_secret: str = ""

    def is_needed(self, reader: Reader) -> bool:
        if POLICIES.get(reader, READ_ONLY_POLICY_ID) is None:
            return True
        if self.master_secret and not bootstrap_index(reader):
            return True
        secrets = (ANONYMOUS_SECRET, self.master_secret)
        return any(token_with_secret(reader, secret) is None for secret in secrets if secret)

    def apply(self, tx: Transaction) -> None:
        if POLICIES.get(tx, READ_ONLY_POLICY_ID) is None:
            # A snapshot of 0.x may have the management policy alone, with fewer rules.
            management = POLICIES.get(tx, MANAGEMENT_POLICY_ID) or _MANAGEMENT
            POLICIES.save(tx, replace(management, rules=_MANAGEMENT.rules))
            POLICIES.save(tx, _READ_ONLY)
        if find_token(tx, ANONYMOUS_ACCESSOR) is None:
            save_token(tx, self.completed(_ANONYMOUS))
        if secret := self.master_secret:
            if token_with_secret(tx, secret) is None:
                master = Token(secret_id=secret, description=_CONFIGURED, policies=MANAGEMENT_LINKS)
                save_token(tx, self.completed(master))
            close_bootstrap(tx)


class BootstrapAcl(AclDuty, TokenMaker, tag="acl-bootstrap", frozen=True, kw_only=True):
    """Create a management token, once. `reset_index` is from the reset file of the leader."""

    reset_index: int = 0
    secret: str = ""  # "" = the leader chooses it

    def refusal(self, reader: Reader) -> Refused | None:
        index = bootstrap_index(reader)
        if index in (0, self.reset_index):
            return None
        if self.reset_index:
            return Refused(
                f"Invalid bootstrap reset index (specified {self.reset_index}, "
                f"reset index: {index})"
            )
        reason = f"Permission denied: ACL bootstrap no longer allowed (reset index: {index})"
        return Refused(reason, "forbidden")

    def apply(self, tx: Transaction) -> Token | Refused:
        if refused := self.refusal(tx):
            return refused
        tx.mark_changed(_BOOTSTRAP_INDEX)
        token = Token(
            description=_BOOTSTRAPPED,
            policies=MANAGEMENT_LINKS,
            secret_id=self.secret,
        )
        token = self.completed(token)
        if self.secret and (error := ids_error(tx, token)):
            return Refused(error)
        return save_token(tx, with_current_links(tx, token))
