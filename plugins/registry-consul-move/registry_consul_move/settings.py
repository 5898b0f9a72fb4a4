"""The settings below `plugins.settings.consul-move`."""

from pathlib import Path

import msgspec


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    #: Whether Consul's clients are served. It has no default, so merely installing the package does
    #: not turn the bridge on.
    bridge: bool
    #: A file with extra CAs to trust for client certificates: the roots with which the former
    #: Consul servers signed for `auto_encrypt`.
    client_ca_file: str = ""

    def __post_init__(self) -> None:
        if self.client_ca_file:
            read_authorities(self.client_ca_file)


def read_authorities(file: str) -> str:
    """Return the certificates in a file as PEM text. Raises `ValueError`."""
    from cryptography import x509  # imported here, because it loads slowly
    from cryptography.hazmat.primitives.serialization import Encoding

    try:
        found = x509.load_pem_x509_certificates(Path(file).read_bytes())
    except OSError as error:
        raise ValueError(f"client_ca_file: cannot read {file}: {error.strerror}") from error
    except (ValueError, x509.InvalidVersion) as error:
        raise ValueError(f"client_ca_file: no certificates in PEM form: {file}") from error
    return b"".join(each.public_bytes(Encoding.PEM) for each in found).decode()
