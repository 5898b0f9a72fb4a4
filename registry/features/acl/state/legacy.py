"""The commands and queries of legacy tokens, which contain rules and use their secret as id."""

from collections.abc import Iterator
from typing import override

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.acl.rules import rules_error
from registry.characters import is_printable
from registry.features.acl.state.bootstrap import BOOTSTRAPPED
from registry.features.acl.state.tokens import free_expired_ids
from registry.features.acl.state.validation import size_refusal
from registry.state.acl.setup import CONFIGURED, FORMERLY_CONFIGURED, MANAGEMENT_LINKS
from registry.state.acl.tables import (
    TOKENS,
    TOKENS_TOPIC,
    AclQuery,
    GlobalCommand,
    TokenMaker,
    acl_index,
    find_token,
    remove_token,
    save_token,
    token_with_secret,
)
from registry.state.base import Refused, Transaction
from registry.state.lists.query import PagedList
from registry.state.lists.sources import Converted, Source
from registry.storage.store import Reader
from registry.values.acl import ANONYMOUS_SECRET, MANAGEMENT_POLICY_ID, Token


def legacy_type_of(token: Token) -> str:
    """Return a token's type for the legacy endpoints, or "" if they must not show the token.

    As in Consul, the bootstrap token and the configured master token count as legacy tokens.
    """
    is_first = token.description in (CONFIGURED, FORMERLY_CONFIGURED, BOOTSTRAPPED)
    is_management = [link.id for link in token.policies] == [MANAGEMENT_POLICY_ID]
    # A local or expiring token must not be shown as a legacy management token: the old endpoints
    # would clone it as global and permanent.
    is_limited = token.local or token.expires_ms
    return token.legacy_type or (
        "management" if is_first and is_management and not is_limited else ""
    )


class SetLegacyToken(
    GlobalCommand[str], TokenMaker[str], tag="acl-legacy-set", frozen=True, kw_only=True
):
    """Create or replace a legacy token, and return its secret. A missing secret is generated."""

    secret: str = ""
    name: str = ""
    kind: str = "client"
    rules: str = ""

    @override
    def apply(self, tx: Transaction) -> str | Refused:
        free_expired_ids(tx, self.secret)
        known = token_with_secret(tx, self.secret)
        if known is not None and not known.legacy_type:
            return Refused("Cannot use legacy endpoint to modify a non-legacy token")
        if self.kind not in ("client", "management"):
            return Refused("Invalid ACL Type")
        if not is_printable(self.secret) or find_token(tx, self.secret):
            return Refused("Invalid ACL ID: it must be printable, and not the accessor of a token")
        if error := rules_error(self.rules):
            return Refused(f"ACL rule compilation failed: {error}")
        token = replace(
            known or self.completed(Token(secret_id=self.secret)),
            description=self.name,
            legacy_type=self.kind,
            rules=self.rules,
            consul_hash=b"",
            policies=MANAGEMENT_LINKS if self.kind == "management" else (),
        )
        return size_refusal(token) or save_token(tx, token).secret_id


class DestroyLegacyToken(GlobalCommand[None], tag="acl-legacy-destroy", frozen=True, kw_only=True):
    """Delete the token with this secret, if it exists. It need not be a legacy token."""

    secret: str

    @override
    def is_global(self, reader: Reader) -> bool:
        token = token_with_secret(reader, self.secret)
        return token is None or not token.local

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        if self.secret == ANONYMOUS_SECRET:
            return Refused("Permission denied: Cannot delete anonymous token", "forbidden")
        if token := token_with_secret(tx, self.secret):
            remove_token(tx, token.accessor_id)
        return None


class ListLegacyTokens(
    AclQuery[list[Token]], PagedList[Token], tag="acl-legacy-tokens", frozen=True, kw_only=True
):
    """All legacy tokens, by accessor. They include the secrets, so the query needs acl write."""

    uses_subject_index = True
    reads_tokens = True
    waits_for = (TOKENS_TOPIC,)

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("acl", "", "write")

    @override
    def source(self) -> Source[Token]:
        return Converted.of(TOKENS, Token, _legacy_tokens)

    @override
    def index(self, reader: Reader) -> int:
        return acl_index(reader)


def _legacy_tokens(reader: Reader, tokens: Iterator[Token]) -> Iterator[Token]:
    return filter(legacy_type_of, tokens)
