"""The calls that ask which secrets keys are needed, and which servers have them."""

from typing import Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.calls.base import Call, LeaderCall
from registry.state.acl.declarations import needs
from registry.storage.store import Reader

#: How long a server may take to try its keys: a little more than a key service's limit of 5 s.
DRY_RUN_S: Final = 6.0


class NeededKey(msgspec.Struct):
    """A secrets key without which some rows cannot be decrypted."""

    fingerprint: str
    service: str
    #: How many rows need the key, by the name of their table.
    secrets: dict[str, int] = {}
    #: Some data keys wrapped with this key. A server that can unwrap them has the key.
    samples: list[bytes] = []

    @override
    def __str__(self) -> str:
        counts = ", ".join(f"{name}: {count}" for name, count in self.secrets.items())
        return f"{self.fingerprint} ({counts})"


class ServerKeys(msgspec.Struct, frozen=True, kw_only=True):
    """The secrets keys of one server, as fingerprints."""

    id: str = ""
    node: str = ""
    voter: bool = False
    #: Why the server's keys could not be determined, or "".
    error: str = ""
    #: The key with which the server would encrypt a new secret.
    encrypts: str = ""
    loaded: tuple[str, ...] = ()
    #: The needed keys that the server cannot use, with the reasons.
    missing: dict[str, str] = {}


class KeyReport(msgspec.Struct, frozen=True):
    needed: list[NeededKey]
    servers: list[ServerKeys]

    def gaps(self) -> list[str]:
        """For each key that a voter lacks, a text that names the key, the voters and a reason."""
        found = []
        for key in self.needed:
            if lacking := [s for s in self.servers if s.voter and key.fingerprint in s.missing]:
                names = ", ".join(each.node for each in lacking)
                reason = lacking[0].missing[key.fingerprint]
                found.append(f"the secrets key {key} is missing on {names}: {reason}")
        return found


class KeyReportCall(LeaderCall[KeyReport], frozen=True, array_like=True):
    """Makes all servers test whether they have the keys for the stored secrets, or the keys listed
    in `of_snapshot`."""

    method = "secrets-keys"
    takes_s = 10 * DRY_RUN_S  # longer, because the call may scan the whole store

    of_snapshot: list[NeededKey] | None = None

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if self.of_snapshot is None:
            permissions.validate("operator", "", "read")
        else:
            permissions.validate("acl", "", "write")

    @override
    def visible(self, permissions: Permissions, value: KeyReport) -> KeyReport:
        needed = [msgspec.structs.replace(each, samples=[]) for each in value.needed]
        return KeyReport(needed, value.servers)


class TryKeysCall(Call[ServerKeys], frozen=True, array_like=True):
    """Asks a server to test the `needed` keys. `decides_vote`: a failure blocks its promotion."""

    method = "raft.try-keys"
    authorize = needs("acl", "write")

    needed: list[NeededKey]
    decides_vote: bool = False
