"""The first objects of a cluster: two policies, the anonymous token and a management token."""

from typing import Annotated, Final, override

from msgspec.structs import replace

from registry.acl.rules import NAMED, OPERATOR_PARTS, UNNAMED, AclRule
from registry.state.acl.tables import (
    POLICIES,
    InternalAclCommand,
    TokenMaker,
    find_token,
    save_token,
    token_with_secret,
)
from registry.state.base import Refused, Transaction, WriteCommand, max_index
from registry.state.indexes import last_indexes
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
from registry.values.fields.levels import Since

MANAGEMENT_LINKS: Final = (AclLink(MANAGEMENT_POLICY_ID, MANAGEMENT_POLICY_NAME),)

BOOTSTRAP_INDEX: Final = "acl-bootstrap"
#: The description of the token from `acl.tokens.initial_management`.
CONFIGURED: Final = "Initial Management Token"
#: Its description if it was created below feature level 3, or by Consul before 1.11.
FORMERLY_CONFIGURED: Final = "Master Token"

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
            # Grant these explicitly. If they were only inherited from `operator`, a second policy
            # with `mesh = "read"` would restrict a management token.
            *(f'{resource} = "write"' for resource in OPERATOR_PARTS),
        ]
    ),
)
READ_ONLY_POLICY: Final = Policy(
    id=READ_ONLY_POLICY_ID,
    name=READ_ONLY_POLICY_NAME,
    description="Builtin Policy that grants unlimited read-only access to all components",
    rules="\n".join(AclRule(each, "", True, "read").text for each in (*UNNAMED, *NAMED)),
)
#: The rules of the built-in policies, by id.
BUILTIN_RULES: Final = {policy.id: policy.rules for policy in (_MANAGEMENT, READ_ONLY_POLICY)}
_ANONYMOUS: Final = Token(
    accessor_id=ANONYMOUS_ACCESSOR, secret_id=ANONYMOUS_SECRET, description="Anonymous Token"
)


def bootstrap_index(reader: Reader) -> int:
    """The index of the last bootstrap, or 0 if a bootstrap is still allowed.

    A restore counts as a bootstrap. Otherwise anybody could get a management token after the
    restore of a snapshot without tokens.
    """
    restored = last_indexes(reader).restore_index
    return max_index(reader, BOOTSTRAP_INDEX) or (restored if restored > 1 else 0)


def close_bootstrap(tx: Transaction) -> None:
    """Mark the cluster as bootstrapped, so that another bootstrap needs the reset file."""
    if not max_index(tx, BOOTSTRAP_INDEX):
        tx.mark_changed(BOOTSTRAP_INDEX)


class SetUpAcl(
    InternalAclCommand[None], TokenMaker[None], tag="acl-set-up", frozen=True, kw_only=True
):
    """Create any missing built-in policies, the anonymous token and the configured master token.

    If `master_secret` is set, the cluster counts as bootstrapped afterwards.
    """

    master_secret: str = ""
    master_description: Annotated[str, Since(3)] = ""  # "": `FORMERLY_CONFIGURED`

    def is_needed(self, reader: Reader) -> bool:
        if POLICIES.get(reader, READ_ONLY_POLICY_ID) is None:
            return True
        if self.master_secret and not bootstrap_index(reader):
            return True
        secrets = (ANONYMOUS_SECRET, self.master_secret)
        return any(token_with_secret(reader, secret) is None for secret in secrets if secret)

    @override
    def apply(self, tx: Transaction) -> None:
        if POLICIES.get(tx, READ_ONLY_POLICY_ID) is None:
            POLICIES.save(tx, _MANAGEMENT)
            POLICIES.save(tx, READ_ONLY_POLICY)
        if find_token(tx, ANONYMOUS_ACCESSOR) is None:
            save_token(tx, self.completed(_ANONYMOUS))
        if secret := self.master_secret:
            if token_with_secret(tx, secret) is None:
                text = self.master_description or FORMERLY_CONFIGURED
                master = Token(secret_id=secret, description=text, policies=MANAGEMENT_LINKS)
                save_token(tx, self.completed(master))
            close_bootstrap(tx)


async def propose_setup(propose: WriteCommand, setup: SetUpAcl) -> Refused | None:
    """Propose `setup` with today's description of the token. Old log entries have none."""
    return await propose(replace(setup, master_description=CONFIGURED))
