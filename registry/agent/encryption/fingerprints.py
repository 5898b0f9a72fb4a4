"""Reports the fingerprints of the agent's certificates and gossip key.

The question comes as a gossip query, because only gossip reaches all client agents.
"""

from base64 import b64decode
from contextlib import suppress
from pathlib import Path

import msgspec

from registry.config.tls import authority_files, uses_issued
from registry.config.values import AgentConfig
from registry.values.encryption.fingerprints import Fingerprints, fingerprint


class LoadedFiles:
    """The fingerprints of the certificates in use. Recreate it whenever TLS reloads the files."""

    def __init__(self, config: AgentConfig) -> None:
        settings = config.tls.internal_rpc
        self._own = self._trusted = b""
        self._found: Fingerprints | None = None
        with suppress(OSError):  # loading these files for TLS reports the error
            if settings.cert_file and not uses_issued(config, "internal_rpc"):
                self._own = Path(settings.cert_file).read_bytes()
            files = authority_files(settings.ca_file) + authority_files(settings.ca_path)
            self._trusted = b"".join(map(Path.read_bytes, files))

    def answer(self, encrypt: str, *, was_federated: bool) -> bytes:
        """Encode the answer to a fingerprint query. `encrypt` is the configured gossip key."""
        if self._found is None:
            self._found = self._parse() if self._trusted else Fingerprints()
        key = encrypt and fingerprint(b64decode(encrypt))
        found = msgspec.structs.replace(self._found, gossip_key=key, was_federated=was_federated)
        return msgspec.msgpack.encode(found)

    def _parse(self) -> Fingerprints:
        from registry.runtime.certificates import certificates_in, chain_of, fingerprint_of

        own = certificates_in(self._own)
        trusted = certificates_in(self._trusted)
        return Fingerprints(
            authorities=tuple(map(fingerprint_of, trusted)),
            issuer=fingerprint_of(chain_of(own[0], own + trusted)[-1]) if own else "",
        )
