"""The responses of `/v1/history` and `/v1/history-rollback`."""

from registry.api_objects.base import ApiObject, AuthorObject


class KeyVersionObject(ApiObject, frozen=True):
    """One version of a key: a write or a deletion.

    `Time` is null for a write from before versions were recorded. `Value` is null for a deletion
    and an erased value. It is also null, and `Hidden` is true, for an earlier value of a key that
    the token may not write. `Author` needs acl read, except for the token's own writes.
    """

    key: str
    index: int
    time: str | None
    deleted: bool
    erased: bool
    value: bytes | None
    flags: int
    session: str
    author: AuthorObject | None
    reason: str
    hidden: bool = False


class KeyHistoryObject(ApiObject, frozen=True):
    """A page of versions.

    Pass `Next` and `NextKey` as `to` and `start` to get the next page. They are null at the end.

    `Kept` is false if versioning is off for the key, or for some keys with the prefix.
    """

    key: str
    kept: bool
    versions: list[KeyVersionObject]
    next: int | None
    next_key: str | None


class RollbackStepObject(ApiObject, frozen=True):
    """One step of a rollback: "set" a key to its version at `Index`, or "delete" it."""

    key: str
    verb: str
    index: int | None


class LeftKeyObject(ApiObject, frozen=True):
    key: str
    reason: str


class KeyRollbackObject(ApiObject, frozen=True):
    """The result of a rollback. `Left` has the keys of locks, and those that `partial` has skipped.

    `Done` is false for a dry run.
    """

    operations: list[RollbackStepObject]
    left: list[LeftKeyObject]
    done: bool


class PurgeObject(ApiObject, frozen=True):
    """The result of a purge. `Versions` is the number of versions whose values were erased."""

    versions: int
