"""Makes the archive's `ssl` module trust the authorities that the host's own OpenSSL trusts.

OpenSSL has one built-in directory, which differs between distributions. Setting `SSL_CERT_FILE`
instead would also change the programs that the agent starts.
"""

import _ssl
import os
import ssl
from contextlib import suppress

#: OpenSSL's directory on Debian and Ubuntu, on Red Hat, and on most other systems.
DIRECTORIES = ("/usr/lib/ssl", "/etc/pki/tls", "/etc/ssl")


def _default_paths() -> tuple[str, str, str, str]:
    found = (each for each in DIRECTORIES if os.path.isdir(f"{each}/certs"))
    directory = next(found, DIRECTORIES[-1])
    return "SSL_CERT_FILE", f"{directory}/cert.pem", "SSL_CERT_DIR", f"{directory}/certs"


def _load_defaults(self: ssl.SSLContext) -> None:
    file_variable, file, directory_variable, directory = _default_paths()
    # Like OpenSSL, ignore a place that is missing or has no certificate.
    with suppress(OSError):
        self.load_verify_locations(cafile=os.environ.get(file_variable, file))
    with suppress(OSError):
        self.load_verify_locations(capath=os.environ.get(directory_variable, directory))


_ssl.get_default_verify_paths = _default_paths
ssl.SSLContext.set_default_verify_paths = _load_defaults  # type: ignore[method-assign]
