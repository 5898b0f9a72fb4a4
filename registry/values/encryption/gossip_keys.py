"""Operations on the gossip encryption keys, and the answers of the pool members."""

import enum

import msgspec


class KeyOperation(enum.Enum):
    """An operation on a gossip key, performed by all members of the pools."""

    LIST = "list"
    INSTALL = "install"
    USE = "use"
    REMOVE = "remove"


class PoolKeys(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a key operation in one pool: how many nodes have each key (in base64)."""

    wan: bool
    nodes: int
    answers: int
    errors: int  # how many of the answers were errors
    messages: dict[str, str]  # by node name
    keys: dict[str, int]
    primary_keys: dict[str, int]

    @property
    def is_complete(self) -> bool:
        """Whether all nodes answered, without an error."""
        return self.answers == self.nodes and self.errors == 0
