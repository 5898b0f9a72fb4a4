"""The command that creates the first management token."""

from typing import Final, override

from registry.features.acl.state.tokens import free_expired_ids, ids_error
from registry.state.acl.setup import BOOTSTRAP_INDEX, MANAGEMENT_LINKS, bootstrap_index
from registry.state.acl.tables import InternalAclCommand, TokenMaker, save_token, with_current_links
from registry.state.base import Refused, Transaction
from registry.storage.store import Reader
from registry.values.acl import Token

#: The description of the first management token.
BOOTSTRAPPED: Final = "Bootstrap Token (Global Management)"


class BootstrapAcl(
    InternalAclCommand[Token], TokenMaker[Token], tag="acl-bootstrap", frozen=True, kw_only=True
):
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

    @override
    def apply(self, tx: Transaction) -> Token | Refused:
        if refused := self.refusal(tx):
            return refused
        tx.mark_changed(BOOTSTRAP_INDEX)
        token = Token(
            description=BOOTSTRAPPED,
            policies=MANAGEMENT_LINKS,
            secret_id=self.secret,
        )
        token = self.completed(token)
        free_expired_ids(tx, self.secret)
        if self.secret and (error := ids_error(tx, token)):
            return Refused(error)
        return save_token(tx, with_current_links(tx, token))
