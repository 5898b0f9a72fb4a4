"""TLS contexts for the HTTPS API and the server port, from the configuration.

Each function reads the current files, and raises `InvalidKey` that names an unusable one. A context
has no certificate if none is configured.
"""

import codecs
import re
import ssl
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Literal

from registry.config.data_dir import own_directory
from registry.config.error_collector import InvalidKey
from registry.config.values import AgentConfig, ListenerTls, Tls
from registry.rpc.security import BOUND_KEY_PROTOCOL
from registry.runtime.network_defaults import KeyHasPassphrase, load_certificate, new_context

Listener = Literal["https", "internal_rpc"]
LISTENERS: tuple[Listener, ...] = ("internal_rpc", "https")

#: The values of `tls_min_version` that mean TLS 1.3. All others mean 1.2, the oldest we offer.
_TLS_1_3 = ("TLSv1_3", "tls13")
_OUTDATED = ("TLSv1_0", "TLSv1_1", "tls10", "tls11")
_VERSIONS = ("", "TLS_AUTO", "TLSv1_2", "tls12", *_TLS_1_3, *_OUTDATED)

#: Parts of the names of broken cipher suites, which old files list and OpenSSL no longer has.
_BROKEN_CIPHERS = ("_3DES_", "_RC4_")


def listeners(config: AgentConfig) -> Iterator[tuple[str, ListenerTls]]:
    """Yield the path and the settings of each listener."""
    return ((f"tls.{name}", getattr(config.tls, name)) for name in LISTENERS)


def certificate_paths(config: AgentConfig) -> list[str]:
    """Return the files and directories with certificates and keys that the listeners use."""
    both = [each for _, each in listeners(config)]
    found = {path for x in both for path in (x.ca_file, x.ca_path, x.cert_file, x.key_file)}
    return sorted(found - {""})


def version_errors(config: AgentConfig) -> Iterator[tuple[str, str]]:
    """Yield each `tls_min_version` that names no version, with the error."""
    for path, settings in listeners(config):
        if (name := settings.tls_min_version) not in _VERSIONS:
            key = f"{path}.tls_min_version"
            yield key, f"{key}: {name!r} is not one of TLSv1_0, TLSv1_1, TLSv1_2, TLSv1_3, TLS_AUTO"


def tls_warnings(config: AgentConfig) -> Iterator[str]:
    """Yield a warning for configured versions and cipher suites that are not offered."""
    both = [settings for _, settings in listeners(config)]
    if any(each.tls_min_version in _OUTDATED for each in both):
        yield "tls_min_version: TLS 1.0 and 1.1 are not offered; clients need TLS 1.2 or 1.3"
    if broken := sorted({name for each in both for name in _suites(each) if _is_broken(name)}):
        yield f"tls_cipher_suites: these are broken, and not offered: {', '.join(broken)}"
    if any(_suites(each) and each.tls_min_version in _TLS_1_3 for each in both):
        yield "tls_cipher_suites has no effect on a listener that requires TLS 1.3"


def validate_files(config: AgentConfig) -> None:
    """Raise `InvalidKey` if a listener cannot use its files or cipher suites."""
    for name in LISTENERS:
        if getattr(config.tls, name) != getattr(Tls(), name):
            accepting_context(config, name, verifies=False)


def server_context(config: AgentConfig) -> ssl.SSLContext:
    """Return the context of the HTTPS API."""
    return accepting_context(config, "https", verifies=config.tls.https.verify_incoming)


def accepting_context(
    config: AgentConfig, listener: Listener, *, verifies: bool, authority: str | None = None
) -> ssl.SSLContext:
    """Return the context of a listener. With `verifies`, callers need a certificate.

    `authority` is a certificate in PEM form to trust instead of `ca_file` and `ca_path`.
    """
    context = _context(new_context(is_server=True), config, listener, authority)
    if not config.tls_prefer_server_cipher_suites:
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    if verifies:
        context.verify_mode = ssl.CERT_REQUIRED
        # No session resumption: it skips the certificate check, so a removed authority would still
        # work.
        context.options |= ssl.OP_NO_TICKET
        context.num_tickets = 0
        if listener == "internal_rpc":
            context.set_alpn_protocols([BOUND_KEY_PROTOCOL])
    return context


def dialling_context(config: AgentConfig) -> ssl.SSLContext:
    """Return the context for connections to the server port. The caller checks the peer's name."""
    context = new_context()
    context.check_hostname = False
    context.set_alpn_protocols([BOUND_KEY_PROTOCOL])
    return _context(context, config, "internal_rpc")


def issued_file(config: AgentConfig) -> Path:
    """Return the file with the key and the certificate that `auto_encrypt` has fetched."""
    return own_directory(config.data_dir) / "auto_encrypt" / "agent.pem"


def uses_issued(config: AgentConfig, listener: Listener) -> bool:
    """Return whether a listener shows the certificate of `auto_encrypt` instead of `cert_file`."""
    return config.auto_encrypt.tls and not (listener == "https" and config.tls.https.cert_file)


def _context(
    context: ssl.SSLContext, config: AgentConfig, listener: Listener, authority: str | None = None
) -> ssl.SSLContext:
    path = f"tls.{listener}"
    settings = getattr(config.tls, listener)
    is_newest = settings.tls_min_version in _TLS_1_3
    context.minimum_version = ssl.TLSVersion.TLSv1_3 if is_newest else ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    for key in ("cert_file", "key_file", "ca_file"):
        _validate_readable(f"{path}.{key}", getattr(settings, key))
    if uses_issued(config, listener):
        with suppress(OSError):  # missing or damaged: the agent fetches a new one at each start
            context.load_cert_chain(issued_file(config), password="")
    elif settings.cert_file:
        _load_certificate(context, path, settings.cert_file, settings.key_file)
    if authority is not None:
        context.load_verify_locations(cadata=authority)
    else:
        _load_configured_authorities(context, path, settings)
    if suites := _suites(settings):
        _limit_ciphers(context, f"{path}.tls_cipher_suites", suites)
    return context


def _key_error(key: str, reason: str) -> InvalidKey:
    return InvalidKey(key, f"{key}: {reason}")


def _load_configured_authorities(context: ssl.SSLContext, path: str, settings: ListenerTls) -> None:
    for key in ("ca_file", "ca_path"):
        where = getattr(settings, key)
        try:
            load_authorities(context, where)
        except OSError as error:
            raise _key_error(f"{path}.{key}", f"no certificates in PEM form: {where}") from error


def _load_certificate(context: ssl.SSLContext, path: str, certificate: str, key: str) -> None:
    try:
        load_certificate(context, certificate, key)
    except KeyHasPassphrase as error:
        raise _key_error(f"{path}.key_file", str(error)) from error
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            reason = f"{key} is not the key of the certificate {certificate}"
            raise _key_error(f"{path}.key_file", reason) from error
        if (error.reason or "").endswith(("TOO_SMALL", "TOO_WEAK")):
            reason = f"{certificate} has a key below 2048 bits, or a weak hash; make a new one"
        else:
            reason = f"no certificate and key in PEM form: {certificate}, {key}"
        raise _key_error(f"{path}.cert_file", reason) from error


def load_authorities(context: ssl.SSLContext, place: str) -> None:
    """Trust the certificates in a file, or in all files of a directory. Does nothing for ""."""
    for file in authority_files(place):
        context.load_verify_locations(file)


def authority_files(place: str) -> list[Path]:
    """Return the file `place`, or the files in that directory; none for ""."""
    path = Path(place)
    files = sorted(path.iterdir()) if place and path.is_dir() else [path]
    return [file for file in files if place and not file.is_dir()]


def _suites(settings: ListenerTls) -> list[str]:
    return settings.tls_cipher_suites.replace(",", " ").split()


def _is_broken(suite: str) -> bool:
    return any(part in suite for part in _BROKEN_CIPHERS)


def _limit_ciphers(context: ssl.SSLContext, key: str, suites: Sequence[str]) -> None:
    # OpenSSL ignores unknown names in a list, so each name is tested separately first.
    for suite in [each for each in suites if not _is_broken(each)] or suites:
        try:
            context.set_ciphers(_openssl_name(suite))
        except ssl.SSLError as error:
            raise _key_error(key, f"unknown cipher suite {suite!r}") from error
    context.set_ciphers(":".join(_openssl_name(each) for each in suites if not _is_broken(each)))


def _openssl_name(suite: str) -> str:
    """Convert the official (IANA) name of a cipher suite to the name that OpenSSL uses."""
    if not suite.startswith("TLS_"):
        return suite
    name = re.sub(r"AES_(\d+)", r"AES\1", suite.removeprefix("TLS_")).replace("_CBC", "")
    name = name.replace("_WITH_", "_").replace("POLY1305_SHA256", "POLY1305")
    return name.replace("_", "-").removeprefix("RSA-")


def _validate_readable(key: str, name: str) -> None:
    try:
        if name:
            with Path(name).open("rb") as file:
                if file.read(2) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
                    raise _key_error(key, f"OpenSSL cannot read UTF-16; save {name} as UTF-8")
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise _key_error(key, f"cannot read {name}: {reason.lower()}") from error
