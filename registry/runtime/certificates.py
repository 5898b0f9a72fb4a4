"""Creates certificate authorities and certificates, for `registry tls` and for `auto_encrypt`.

Keys are ECDSA P-256. Keys and certificates are PEM text. This module loads slowly: import it late.
"""

import ipaddress
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from registry.errors import Rejected
from registry.values.encryption.certificate_names import dns_name_error
from registry.values.encryption.fingerprints import fingerprint

#: Certificates are backdated by this much, for hosts whose clocks are behind.
CLOCK_SKEW = timedelta(minutes=5)

#: The longest common name in a certificate (RFC 5280, appendix A).
COMMON_NAME_BYTES_MAX = 64

_PEM_BLOCK = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")


def new_key() -> str:
    """Return a new private key."""
    key = ec.generate_private_key(ec.SECP256R1())
    form = serialization.PrivateFormat.TraditionalOpenSSL
    return key.private_bytes(Encoding.PEM, form, serialization.NoEncryption()).decode()


def public_key(key: str) -> str:
    """Return the public part of a private key."""
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return _private_key(key).public_key().public_bytes(Encoding.PEM, form).decode()


def new_authority(
    key: str,
    name: str,
    lifetime: timedelta,
    domains: Sequence[str] = (),
    *,
    is_numbered: bool = True,
    uri: str = "",
) -> str:
    """Create the certificate of an authority. If `domains` is given, it can sign only for those.

    With `is_numbered`, a random number follows the name.
    """
    private = _private_key(key)
    # The number keeps names unique. TLS could confuse two trusted authorities with one name.
    subject = _subject(f"{name} {x509.random_serial_number() % 16**16:x}" if is_numbered else name)
    period = _from_now(lifetime)
    builder = _builder(subject, subject, private.public_key(), period, is_authority=True)
    if domains:
        builder = builder.add_extension(x509.NameConstraints(_names(domains), None), critical=True)
    if uri:
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        builder = builder.add_extension(names, critical=False)
    return _signed(builder, private)


def extended_authority(former: x509.Certificate, key: str, lifetime: timedelta) -> str:
    """Return a copy of a root authority that expires `lifetime` from now. Raises `Rejected`.

    It has the same name and key, so either copy verifies the certificates that the other signed.
    """
    if not _has_issued(former, former):
        raise Rejected("another authority has signed this authority, and must extend it")
    private = _signer(former, key)
    builder = x509.CertificateBuilder(
        issuer_name=former.subject,
        subject_name=former.subject,
        public_key=private.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=former.not_valid_before_utc,
        not_valid_after=datetime.now(UTC) + lifetime,
        extensions=list(former.extensions),
    )
    return _signed(builder, private)


def new_certificate(
    authority: str,
    authority_key: str,
    public: str,
    *,
    name: str,
    lifetime: timedelta | None,
    dns_names: Sequence[str],
    addresses: Sequence[str] = (),
    serves: bool = True,
) -> str:
    """Return a certificate for the key `public`. Raises `Rejected` for an invalid argument.

    Its holder can be a TLS client and, with `serves`, a TLS server. If `lifetime` is None, it is
    valid exactly when its authority is, whatever the clock of this machine says.
    """
    uses = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if serves else [])]
    rights = x509.ExtendedKeyUsage(uses), x509.SubjectAlternativeName(_names(dns_names, addresses))
    return _issued(authority, authority_key, public, _subject(name), lifetime, rights)


def renewed_certificate(former: str, authority: str, authority_key: str, public: str) -> str:
    """Return a certificate with the names and uses of `former`, valid as long as the authority."""
    old = _certificate(former)
    kinds = (x509.ExtendedKeyUsage, x509.SubjectAlternativeName)
    rights = [each.value for each in old.extensions if isinstance(each.value, kinds)]
    return _issued(authority, authority_key, public, old.subject, None, rights)


def _issued(
    authority: str,
    authority_key: str,
    public: str,
    subject: x509.Name,
    lifetime: timedelta | None,
    rights: Iterable[x509.ExtensionType],
) -> str:
    issuer = _certificate(authority)
    signer = _signer(issuer, authority_key)
    if lifetime is None:
        period = issuer.not_valid_before_utc, issuer.not_valid_after_utc
    else:
        period = _from_now(lifetime)
    builder = _builder(subject, issuer.subject, _public_key(public), period, is_authority=False)
    for each in rights:
        builder = builder.add_extension(each, critical=False)
    for extension in issuer.extensions:
        if isinstance(extension.value, x509.SubjectKeyIdentifier):
            link = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(extension.value)
            builder = builder.add_extension(link, critical=False)
    return _signed(builder, signer)


def dns_names_of(certificate: str) -> list[str]:
    """Return the DNS names of the first certificate in the text, in lower case."""
    for extension in _certificate(certificate).extensions:
        if isinstance(extension.value, x509.SubjectAlternativeName):
            return [name.lower() for name in extension.value.get_values_for_type(x509.DNSName)]
    return []


def read_certificate_files(files: Iterable[Path]) -> dict[x509.Certificate, Path]:
    """Return the certificates of these files in order. Skips what cannot be read."""
    found: dict[x509.Certificate, Path] = {}
    for file in files:
        with suppress(OSError):
            found |= dict.fromkeys(certificates_in(file.read_bytes()), file)
    return found


def certificates_in(content: bytes) -> list[x509.Certificate]:
    """Return the certificates of a PEM file in order. Skips invalid ones."""
    found = []
    for block in _PEM_BLOCK.findall(content):
        with suppress(ValueError, x509.InvalidVersion):
            found.append(x509.load_pem_x509_certificate(block))
    return found


def fingerprint_of(certificate: x509.Certificate) -> str:
    return fingerprint(certificate.public_bytes(Encoding.DER))


def by_fingerprint(text: str) -> dict[str, str]:
    """Split a PEM text into single certificates, keyed by fingerprint, in order."""
    found = certificates_in(text.encode())
    return {fingerprint_of(each): each.public_bytes(Encoding.PEM).decode() for each in found}


def lifetime_of(certificate: x509.Certificate) -> tuple[int, int]:
    """Return when the certificate becomes valid and when it expires, in seconds since 1970."""
    start = certificate.not_valid_before_utc
    end = certificate.not_valid_after_utc
    return int(start.timestamp()), int(end.timestamp())


def chain_of(leaf: x509.Certificate, known: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Return `leaf` and its issuers. If an issuer was renewed, use the copy that expires last."""
    chain = [leaf]
    while not _has_issued(chain[-1], chain[-1]):
        issuers = [each for each in known if each not in chain and _has_issued(each, chain[-1])]
        if not issuers:
            break
        chain.append(max(issuers, key=lambda each: each.not_valid_after_utc))
    return chain


def _has_issued(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def _signer(
    authority: x509.Certificate, key: str
) -> ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey:
    private = _private_key(key)
    if authority.public_key() != private.public_key():
        raise Rejected("the key does not belong to the certificate of the authority")
    return private


def _from_now(lifetime: timedelta) -> tuple[datetime, datetime]:
    now = datetime.now(UTC)
    return now - CLOCK_SKEW, now + lifetime


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    public: ec.EllipticCurvePublicKey | rsa.RSAPublicKey,
    period: tuple[datetime, datetime],
    *,
    is_authority: bool,
) -> x509.CertificateBuilder:
    start, end = period
    serial = x509.random_serial_number()
    usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder(issuer, subject, public, serial)
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def _signed(
    builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
) -> str:
    return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM).decode()


def _subject(name: str) -> x509.Name:
    short = name.encode(errors="replace")[:COMMON_NAME_BYTES_MAX].decode(errors="ignore")
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, short)])


def _names(dns_names: Sequence[str], addresses: Sequence[str] = ()) -> list[x509.GeneralName]:
    for name in dns_names:
        if reason := dns_name_error(name):
            raise Rejected(reason)
    try:
        parsed = dict.fromkeys(map(ipaddress.ip_address, addresses))
    except ValueError as error:
        raise Rejected(str(error)) from error
    return [*map(x509.DNSName, dict.fromkeys(dns_names)), *map(x509.IPAddress, parsed)]


def _certificate(text: str) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(text.encode())
    except ValueError as error:
        raise Rejected("not a certificate in PEM form") from error


def _private_key(text: str) -> ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey:
    try:
        key = serialization.load_pem_private_key(text.encode(), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise Rejected("not a private key in PEM form without a password") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise Rejected("the private key is neither ECDSA nor RSA")
    return key


def _public_key(text: str) -> ec.EllipticCurvePublicKey:
    try:
        key = serialization.load_pem_public_key(text.encode())
    except (ValueError, UnsupportedAlgorithm) as error:
        raise Rejected("not a public key in PEM form") from error
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise Rejected("the public key is not ECDSA")
    return key
