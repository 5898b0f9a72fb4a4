"""Snapshots and certificates of the cluster."""

from collections.abc import (
    AsyncGenerator,
    Sequence,
)
from pathlib import Path
from typing import Protocol

import msgspec

from registry.plugin_api.reads import Read


class SnapshotInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A verified snapshot: the log position of its state, and its uncompressed size."""

    index: int
    term: int
    state_bytes: int
    cluster_id: str = ""  # of the cluster that saved it
    origin: str = ""  # the id of the cluster that first created the data; a restore keeps it
    needed_keys: bytes = b""  # opaque; tells `Snapshots.keys_error` which keys its secrets need


class AgentCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """The certificate of a client agent, and what the agent needs to verify the servers; in PEM."""

    certificate: str
    authority: str  # the authority that has signed the certificate
    server_authorities: tuple[str, ...]  # the authorities in `ca_file` and `ca_path`
    verify_server_hostname: bool  # whether the agent must check the name in a server's certificate


class Snapshots(Protocol):
    """Snapshots of the replicated state, as `registry snapshot` saves and restores them."""

    def save(self) -> AsyncGenerator[bytes]:
        """Yield a new snapshot file in parts. Use `contextlib.aclosing` to stop early."""
        ...

    async def validate_room(self, directory: Path, size_bytes: int) -> None:
        """Call this before you write each part to a file, because a full disk stops a server.

        Raises `DiskFull` if the part could leave the agent's data directory less than 64 MiB, and
        `OSError`. The temporary files of `save` and `verify` keep the same reserve.
        """
        ...

    async def verify(self, path: Path, *, restore: bool = False) -> SnapshotInfo:
        """Check a file's checksums and decode every row, as a restore does. Changes nothing.

        With `restore`, also write the state to a store in a temporary directory, and read it back.
        Raises `Corrupt` if this version cannot restore the file, `StorageError` and `OSError`.
        """
        ...

    async def keys_error(self, snapshot: SnapshotInfo) -> str:
        """Check that the voters can decrypt a verified snapshot's secrets.

        Returns a message that names the missing keys, or "" if none are missing.
        """
        ...


class Certificates(Protocol):
    """The certificates of `auto_encrypt`. Raises `Rejected` unless the servers have `allow_tls`."""

    def authority(self) -> Read[str]:
        """The certificate of the authority in PEM form. It needs no permission."""
        ...

    async def issue(
        self,
        node: str,
        public_key: str,
        *,
        dns_names: Sequence[str] = (),
        addresses: Sequence[str] = (),
    ) -> AgentCertificate:
        """Issue a client agent's certificate, valid for 72 hours. Needs "write" on the node.

        `public_key` is an ECDSA key in PEM form. Raises `Rejected` if `dns_names` has a name that
        is reserved for servers.
        """
        ...
