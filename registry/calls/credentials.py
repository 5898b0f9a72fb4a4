"""Calls about gossip keys, certificates and the servers' own tokens."""

from typing import Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.calls.base import Call, LeaderCall
from registry.state.acl.declarations import any_token
from registry.storage.store import Reader
from registry.values.encryption.gossip_keys import KeyOperation, PoolKeys

#: Time limit for the members of both gossip pools of a large datacenter to answer.
KEYS_LIMIT_S: Final = 60.0


class ServerTokenCall(Call[bytes], frozen=True, array_like=True):
    """Asks a server for the digest of its own token (`registry.server.acl.server_tokens`)."""

    method = "server-token"
    authorize = any_token
    ignores_token = True


class KeysCall(Call[list[PoolKeys]], frozen=True, array_like=True):
    """Lists, installs, uses or removes a gossip key in all pools of a server.

    The answer is empty if gossip is not encrypted.
    """

    method = "gossip-keys"
    takes_s = KEYS_LIMIT_S

    operation: KeyOperation
    key: bytes = b""
    relay_factor: int = 0

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate(
            "keyring", "", "read" if self.operation is KeyOperation.LIST else "write"
        )


NO_ISSUER: Final = "the leader does not have auto_encrypt.allow_tls"


class IssuedCertificate(msgspec.Struct, frozen=True, array_like=True):
    """A new certificate and the certificate of its issuing authority, as PEM text."""

    certificate: str
    authority: str
    lifetime_s: float


class CertificateCall(LeaderCall[IssuedCertificate], frozen=True, array_like=True):
    """Asks for the certificate of a client agent (`auto_encrypt`). Raises `Rejected`."""

    method = "certificate"

    node: str = ""
    public_key: str = ""
    dns_names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.enforced.validate(
            "node", self.node, "write"
        )  # also if ACLs only observe: the certificate stays valid once they are enforced


class AuthorityCall(LeaderCall[str], frozen=True, array_like=True):
    """Asks for the certificate of the `auto_encrypt` authority. Creates a missing authority."""

    method = "authority"
    authorize = any_token
    ignores_token = True
