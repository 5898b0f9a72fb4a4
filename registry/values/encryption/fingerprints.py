"""What an agent reports about its keys and certificates, without showing them."""

import hashlib

import msgspec

#: The gossip query that each agent answers with its `Fingerprints`.
QUERY = "registry:fingerprints"


def fingerprint(key: bytes) -> str:
    """The first 16 hexadecimal digits of the SHA-256 of a key, or of a certificate in DER form."""
    return hashlib.sha256(key).hexdigest()[:16]


class Fingerprints(msgspec.Struct, frozen=True, kw_only=True):
    """Fingerprints of the gossip key and RPC certificates that an agent last loaded."""

    #: The fingerprint of the key in `encrypt`, which the agent uses if it loses its keyring.
    gossip_key: str = ""
    authorities: tuple[str, ...] = ()
    #: The fingerprint of the CA at the end of `cert_file`'s chain; "" without a `cert_file`.
    issuer: str = ""
    #: Whether this server has ever met another datacenter, which may share its keys.
    was_federated: bool = False
