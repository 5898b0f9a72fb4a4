"""All exceptions that this project raises on purpose, as one tree.

Errors have fields; the message is made from them and names the remedy. Exceptions of other
libraries are translated where they enter. The HTTP API maps errors to statuses.

    RegistryError
      Rejected
        NotFound
        UnknownMethod
        PermissionDenied
          TokenNotFound
          OperationsDenied
        InvalidRules
          UnreadableRules
        InvalidText
        HclError
        CommandRefused
          TransactionFailed
        TooLarge
        OutOfRange
        InvalidInput
          OverLimit
      Unavailable
        CatalogCold
        NoLeader
          NotServing
            IncompleteState
          ServersFrozen
        TwoLeaders
        EngineUnavailable
        NoPath
        NotLeader
        Overloaded
          WaitedTooLong
          RateLimited
            LeaderRateLimited
        ServerTooOld
          UpgradeOpen
        PrimaryChanged
        TimedOut
        OutcomeUnknown
        Unreachable
        ConnectionLost
      SecretUnavailable
      ProtocolError
        LocalProtocolError
        RemoteProtocolError
          OtherCluster
      StorageError
        Corrupt
          DamagedStore
        CannotApply
        DiskFull
        PluginStoreError
        DuplicateServer
        LeftOut
        Locked
        OtherFormat
      ConfigError
        ConfigErrors
      PluginError
    CommandError
      FilesError
"""

from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple, override

from registry.enums import Access, RefusalKind, Resource
from registry.escapes import escape_bytes, one_line
from registry.redaction import redact_urls

#: The errors that a plugin raises or catches. It meets all others as one of these base classes.
__all__ = [
    "CommandError",
    "CommandRefused",
    "ConfigError",
    "Corrupt",
    "Decision",
    "DiskFull",
    "FilesError",
    "InvalidInput",
    "Locked",
    "NotFound",
    "OtherFormat",
    "OutcomeUnknown",
    "Overloaded",
    "Permission",
    "PermissionDenied",
    "PluginError",
    "ProtocolError",
    "RegistryError",
    "Rejected",
    "RemoteProtocolError",
    "SecretUnavailable",
    "ServerTooOld",
    "StorageError",
    "TokenNotFound",
    "TooLarge",
    "TransactionFailed",
    "Unavailable",
]


class RegistryError(Exception):
    """Base of all exceptions here; `str()` is one line that tells the user what to do."""


class Rejected(RegistryError):
    """The request is invalid or not allowed: repeating it gives the same result."""


class NotFound(Rejected):
    """The named thing does not exist."""


class UnknownMethod(Rejected):
    """A server has no handler for a call: it lacks the feature, or runs an older version."""

    CODE = "unknown-method"  # in the header `X-Registry-Error`


class Permission(NamedTuple):
    """One permission that a request needs. `name` is "" for a resource without names."""

    resource: Resource
    name: str
    access: Access


class Decision(NamedTuple):
    """Whether a token has a permission, and why."""

    permission: Permission
    allowed: bool
    accessor: str
    rule: str  # the text of the rule that decided; "" if no rule matched
    policy: str  # the name of the policy that has this rule


class PermissionDenied(Rejected):
    """The caller may not do this. The fields are plain strings, so that they can cross RPC."""

    resource: Resource | Literal[""] = ""
    access: Access | Literal[""] = ""
    name = accessor = rule = policy = ""

    def __init__(self, text: str = "Permission denied", decision: Decision | None = None) -> None:
        if decision is not None:
            self.resource, self.name, self.access = decision.permission
            self.accessor, self.rule, self.policy = decision[2:]
        super().__init__(text)

    @property
    def decision(self) -> Decision | None:
        """The ACL decision behind the denial, or None if no single permission is the cause."""
        if not (self.resource and self.access):
            return None
        permission = Permission(self.resource, self.name, self.access)
        return Decision(permission, False, self.accessor, self.rule, self.policy)


class TokenNotFound(PermissionDenied):
    """The token is unknown, deleted or expired."""

    def __init__(self) -> None:
        super().__init__("ACL not found")


class OperationsDenied(PermissionDenied):
    """Some operations of a transaction are not allowed. `decision` explains the first denial."""

    def __init__(self, texts: Mapping[int, str], decision: Decision | None) -> None:
        self.positions = " ".join(map(str, texts))
        self.lines = "\n".join(texts.values())
        super().__init__(decision=decision)

    @property
    def texts(self) -> dict[int, str]:
        """The error of each denied operation, by its position."""
        return dict(zip(map(int, self.positions.split()), self.lines.split("\n"), strict=False))


class InvalidRules(Rejected):
    """A text of ACL rules cannot be used."""


class UnreadableRules(InvalidRules):
    """A text of ACL rules has a wrong syntax."""

    def __init__(self, reason: str) -> None:
        self.reason = reason
        super().__init__(f"Failed to parse ACL rules: {reason}")


class InvalidText(Rejected, ValueError):
    """The text of a file cannot be decoded, or its meaning is unclear."""

    def __init__(self, reason: str, line: int) -> None:
        self.reason = reason
        self.line = line
        super().__init__(f"{reason} (at line {line})")


class HclError(Rejected):
    """A text is not valid HCL."""

    def __init__(self, reason: str, line: int, column: int) -> None:
        self.reason = reason
        self.line = line
        self.column = column
        super().__init__(f"line {line}, column {column}: {reason}")


class CommandRefused(Rejected):
    """A write, usually by a plugin, was refused. `kind` says why, such as "conflict"."""

    def __init__(self, reason: str, kind: RefusalKind) -> None:
        self.kind = kind
        super().__init__(reason)


class TransactionFailed(CommandRefused):
    """A transaction failed and changed nothing. `reasons` maps operation positions to errors."""

    def __init__(self, reasons: Mapping[int, str]) -> None:
        self.reasons = reasons
        super().__init__(
            "; ".join(f"operation {at}: {why}" for at, why in reasons.items()), "conflict"
        )


class TooLarge(Rejected):
    """A value or a request exceeds its limit."""


class OutOfRange(Rejected):
    """A value is too large, too small or too deeply nested for its field."""


class InvalidInput(Rejected):
    """A file, a schema or a value cannot be used. The text says where, and never has a secret."""


class OverLimit(InvalidInput):
    """Processing an input takes more CPU time, memory or stack than the sandbox allows."""


class Unavailable(RegistryError):
    """The request is valid but cannot be served now. It may succeed when repeated."""


class CatalogCold(Unavailable):
    """The servers have lost data, and agents may not have registered their services again yet."""

    def __init__(self) -> None:
        super().__init__("the servers wait until the agents have synced their services; try again")


class NoLeader(Unavailable):
    """No leader is known, so writes and default reads are impossible."""

    def __init__(self, reason: str = "") -> None:
        super().__init__(f"No cluster leader: {reason}" if reason else "No cluster leader")


class NotServing(NoLeader):
    """This server cannot serve requests now. Nothing was done; another server may answer."""

    def __init__(self) -> None:
        super().__init__(
            "this server does not answer, because its data may be wrong or outdated; its log and "
            "GET /v1/operator/log name the cause and the remedy"
        )


class IncompleteState(NotServing):
    """A server without a leader has no complete state of its own that it could save."""

    def __init__(self) -> None:
        NoLeader.__init__(
            self, "this server has not received all of the cluster's data yet; ask another server"
        )


class ServersFrozen(NoLeader):
    """An operator has stopped the writes. Nothing was done."""

    REASON = "an operator has frozen these servers; see `registry status`"

    def __init__(self) -> None:
        super().__init__(self.REASON)


class TwoLeaders(Unavailable):
    """A manual recovery has split the cluster, so its leaders refuse writes. Nothing was done."""

    def __init__(self, conflict: str) -> None:
        super().__init__(
            f"writes are refused, because a recovery has split this cluster, and {conflict}; "
            "stop one side, as `registry status` explains"
        )


class EngineUnavailable(Unavailable):
    """A call to the log engine failed. `reason` is for operators: it may name hosts and users."""

    def __init__(self, engine: str, reason: str) -> None:
        self.engine = engine
        self.reason = reason
        super().__init__(f"the log engine {engine} is unavailable: {reason}")


class NoPath(Unavailable):
    """No server of the requested datacenter is known."""

    def __init__(self) -> None:
        super().__init__("No path to datacenter")


class NotLeader(Unavailable):
    """This server is not the leader. `leader_id` is the leader as this server knows it, or None."""

    def __init__(self, leader_id: str | None) -> None:
        self.leader_id = leader_id
        super().__init__(
            f"not the leader; {'another server leads' if leader_id else 'none is known'}"
        )


class Overloaded(Unavailable):
    """A queue is full. The request was refused and had no effect."""


class WaitedTooLong(Overloaded):
    """Requests arrive faster than they are served, and this one did not get its turn in time."""

    def __init__(self) -> None:
        super().__init__("overloaded: the request waited too long and was not run; retry later")


class RateLimited(Overloaded):
    """A server's `request_limits` refused the request. Another server may accept it."""

    def __init__(self) -> None:
        super().__init__("rate limit exceeded, try again later or against a different server")


class LeaderRateLimited(RateLimited):
    """The leader's `request_limits` refused a request that no other server can serve."""

    def __init__(self) -> None:
        Overloaded.__init__(
            self,
            "rate limit exceeded for operation that can only be performed by the leader, "
            "try again later",
        )


FINISH_COMMAND = "`registry operator finish-upgrade`"


class ServerTooOld(Unavailable):
    """The request needs newer servers, or a finished upgrade. Nothing was executed.

    `name` is the command, query, call or field that needs a higher feature level.
    """

    def __init__(self, server: str, level: int, name: str = "") -> None:
        self.server = server
        self.level = level
        self.name = name
        super().__init__(
            f"server {server} is too old for {name or 'this change'}, or not known to the gossip "
            f"pool: upgrade it first (it needs feature level {level}), and then run "
            f"{FINISH_COMMAND}"
        )


class UpgradeOpen(ServerTooOld):
    """All servers support this request, but the operator has not finished the upgrade yet."""

    def __init__(self, level: int, name: str = "") -> None:
        super().__init__("", level, name)
        self.args = (
            f"{name or 'this change'} needs feature level {level}, and the upgrade is not "
            f"finished: run {FINISH_COMMAND}, after which you cannot go back to the old version",
        )


class PrimaryChanged(Unavailable):
    """The data of the primary datacenter has been replaced or lost."""

    def __init__(self, datacenter: str, known: str, found: str, accept_file: str) -> None:
        self.datacenter = datacenter
        self.known = known
        self.found = found
        super().__init__(
            f"the identity of the primary datacenter {datacenter} has changed from {known} to "
            f"{found}: it was started blank, or is another cluster. Restore its snapshot there. To "
            f"replace the tokens and policies here with its own, write {found} to the file "
            f"{accept_file} in the data directory of the leader here"
        )


class TimedOut(Unavailable):
    """No response arrived in time. Whether the request took effect is unknown."""


class OutcomeUnknown(Unavailable):
    """The leader or its answer was lost during a request. A write may still take effect (R-66)."""

    CODE = "outcome-unknown"  # in the header `X-Registry-Error`


class Unreachable(Unavailable):
    """The connection to a peer failed, so nothing was sent and a retry is safe."""

    def __init__(self, address: str, reason: str, *, refused: bool = False) -> None:
        """`refused`: the host answered, but no program listens on the port."""
        self.address = address
        self.reason = reason
        self.refused = refused
        super().__init__(f"cannot reach {address}: {reason}")


class ConnectionLost(Unavailable):
    """The connection broke before the response. Whether the request took effect is unknown."""

    def __init__(self, address: str, reason: str) -> None:
        self.address = address
        self.reason = reason
        super().__init__(f"lost the connection to {address}: {reason}")


class SecretUnavailable(RegistryError):
    """A secret cannot be encrypted or decrypted: a key is missing or wrong."""


class ProtocolError(RegistryError):
    """A protocol was violated."""


class LocalProtocolError(ProtocolError):
    """Code in this process violated a contract: a bug."""


class RemoteProtocolError(ProtocolError):
    """A peer sent invalid data."""


class OtherCluster(RemoteProtocolError, Unavailable):
    """The members that a peer has sent belong to another cluster, so a join through it fails."""


class StorageError(RegistryError):
    """The data directory cannot be used; the message gives the reason and the remedy."""


class Corrupt(StorageError):
    """Stored data is damaged."""


class DamagedStore(Corrupt):
    """A server's store is damaged or missing.

    The message advises moving only the store away, which keeps the agent's keys, tokens and
    registrations.
    """

    def __init__(self, files: object, reason: str, store: object = "`store`") -> None:
        super().__init__(
            f"{files} is corrupt or missing ({reason}). Move the directory {store} out of the data "
            "directory. If the other servers have a leader, start this server without -bootstrap: "
            "it gets the data from them. If it is the only server, start it and run `registry "
            "snapshot restore` with your last backup. Otherwise see `registry docs operations`"
        )


class CannotApply(StorageError):
    """This server cannot apply a committed entry, so it must stop."""

    def __init__(self, index: int, term: int, reason: str) -> None:
        self.index = index
        self.term = term
        self.reason = reason
        super().__init__(
            f"cannot apply entry {index} of term {term}: {reason}. If other servers run a newer "
            f"version, upgrade this one. Otherwise {skip_remedy(index, term)}"
        )


def skip_remedy(index: int, term: int) -> str:
    """Return the steps that make a cluster skip one entry of its log."""
    return (
        f'let all servers skip the entry: stop them, write [{{"index": {index}, "term": {term}}}] '
        "to the file raft/skip.json in the data directory of each, and start them"
    )


class DiskFull(StorageError):
    """The device with the data directory is full."""


class PluginStoreError(StorageError):
    """The store of a plugin's engine raised an exception."""

    #: The index and term of each command that was being applied; empty outside the state machine.
    entries: tuple[tuple[int, int], ...] = ()


class DuplicateServer(StorageError):
    """The data directory was copied from a server that is still running."""


class LeftOut(StorageError):
    """A manual recovery has continued the cluster without this server and its data."""


class Locked(StorageError):
    """Another process uses the data directory."""


class OtherFormat(StorageError):
    """An earlier build or a newer version wrote the data, and this version would misread it."""


class ConfigError(RegistryError):
    """A configuration file, flag or definition is wrong; the message says which, where and why."""

    def __init__(self, reason: str, *, file: str | None = None, field: str | None = None) -> None:
        reason = escape_bytes(redact_urls(reason))
        file = file and escape_bytes(file)
        self.file = file
        self.field = field
        self.reason = reason
        where = ": ".join(part for part in (file, field) if part)
        super().__init__(one_line(f"{where}: {reason}" if where else reason))

    @property
    def errors(self) -> Sequence[ConfigError]:
        """The individual errors: just this error, unless it combines several."""
        return (self,)

    def text(self) -> str:
        """The message for users, with one line per error if there are several."""
        if len(self.errors) == 1:
            return str(self)
        return "\n  ".join([f"{len(self.errors)} errors", *map(str, self.errors)])


class ConfigErrors(ConfigError):
    """Several errors in one configuration, reported together."""

    def __init__(self, errors: Sequence[ConfigError]) -> None:
        self._errors = tuple(errors)
        super().__init__("; ".join(map(str, errors)))

    @property
    @override
    def errors(self) -> Sequence[ConfigError]:
        return self._errors


class PluginError(RegistryError):
    """A hook of a plugin raised an exception, timed out or returned an invalid value."""

    def __init__(self, plugin: str, hook: str, reason: str) -> None:
        self.plugin = plugin
        self.hook = hook
        self.reason = reason
        super().__init__(f"plugin {plugin} failed in {hook}: {reason}")


class CommandError(Exception):
    """Ends a command of the command line with status 1, and prints the text on standard error.

    It is no `RegistryError`, because its text is complete and needs no further context.
    """


class FilesError(CommandError):
    """The files of a release cannot be listed or read. The text has the path and the remedy."""


def file_error(path: str, error: OSError) -> str:
    """Why a file cannot be read, in the wording that existing scripts expect."""
    verb = "read" if isinstance(error, IsADirectoryError) else "open"
    return f"{verb} {path}: {(error.strerror or str(error)).lower()}"
