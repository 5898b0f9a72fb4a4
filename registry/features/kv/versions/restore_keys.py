"""The transaction of a rollback. It may have more keys than a client's transaction."""

from typing import Annotated, Final, override

from registry.acl.permissions import Permissions
from registry.errors import Rejected
from registry.state.base import Transaction
from registry.state.txn import KvOperation, Txn, TxnOutcome
from registry.storage.store import Reader
from registry.values.fields.bounds import Bound

#: The most keys in one rollback. The leader checks each of them on its event loop.
KEYS_MAX: Final = 1000


class RestoreKeys(Txn, tag="versions-restore", frozen=True, kw_only=True):
    """The transaction of a rollback, made of `cas` and `delete-cas`. It returns only errors.

    It subclasses `Txn`, so that the same guards and validators apply as to other writes.
    """

    operations: Annotated[tuple[KvOperation, ...], Bound(max_length=KEYS_MAX)]

    is_slow = True
    is_contested = False
    rpc_name = ""
    timer = ""

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        verbs = {each.verb for each in self.operations}
        if not verbs or verbs - {"cas", "delete-cas"}:  # an empty transaction would need no token
            raise Rejected("a rollback needs operations with the verbs cas and delete-cas")
        for each in self.operations:
            permissions.validate("key", each.key, "write")

    @override
    def apply(self, tx: Transaction) -> TxnOutcome:
        return TxnOutcome(errors=super().apply(tx).errors)
