"""HTTPS servers with good, dated and bad TLS, and who should accept each."""

import asyncio
import socket
import ssl
import threading
import warnings
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class Peer(NamedTuple):
    refusal: str = ""  # a part of a check's output; "" if checks accept the peer
    is_dated: bool = False  # only checks accept it
    trusted: str = "root"
    address: str = "127.0.0.1"
    age_days: int = 1  # a certificate is valid for two days
    issuer_is_authority: bool = True
    rsa_bits: int = 0
    ciphers: str = "DEFAULT"
    newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2


#: As after a plain `openssl req -x509`, no authority has the extension `keyUsage`.
PEERS = {
    "plain authority": Peer(),
    "TLS 1.3": Peer(newest=ssl.TLSVersion.TLSv1_3),
    "trusted intermediate": Peer(trusted="intermediate"),
    "CBC with SHA-1": Peer(is_dated=True, ciphers="ECDHE-ECDSA-AES128-SHA"),
    "RSA key exchange": Peer(is_dated=True, rsa_bits=2048, ciphers="AES128-GCM-SHA256"),
    "short key": Peer(is_dated=True, rsa_bits=1024),
    "TLS 1.1": Peer("TLS 1.2 or later", newest=ssl.TLSVersion.TLSv1_1),
    "no encryption": Peer("no cipher suite", ciphers="eNULL"),
    "anonymous": Peer("no cipher suite", ciphers="aNULL"),
    "unknown authority": Peer("issuer certificate", trusted="stranger"),
    "issued by a leaf": Peer("invalid CA", issuer_is_authority=False),
    "wrong name": Peer("not valid for '127.0.0.1'", address="192.0.2.1"),
    "expired": Peer("has expired", age_days=3),
    "not yet valid": Peer("not yet valid", age_days=-1),
}


def _write_files(peer: Peer, directory: Path) -> None:
    names = "root", "intermediate", "leaf", "stranger"
    keys: dict[str, Key] = {name: ec.generate_private_key(ec.SECP256R1()) for name in names}
    if peer.rsa_bits:
        keys["leaf"] = rsa.generate_private_key(65537, peer.rsa_bits)

    def issue(name: str, issuer: str, extension: x509.ExtensionType, age_days: int = 1) -> bytes:
        start = datetime.now(UTC) - timedelta(age_days)
        by, to = (x509.Name.from_rfc4514_string(f"CN={x},O={id(peer)}") for x in (issuer, name))
        public = keys[name].public_key()
        builder = x509.CertificateBuilder(by, to, public, 1, start, start + timedelta(2))
        signed = builder.add_extension(extension, critical=False).sign(keys[issuer], SHA256())
        return signed.public_bytes(Encoding.PEM)

    made = {x: issue(x, x, x509.BasicConstraints(True, None)) for x in ("root", "stranger")}
    constraints = x509.BasicConstraints(peer.issuer_is_authority, None)
    made["intermediate"] = issue("intermediate", "root", constraints)
    address = x509.SubjectAlternativeName([x509.IPAddress(ip_address(peer.address))])
    leaf = issue("leaf", "intermediate", address, peer.age_days)
    key = keys["leaf"].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (directory / "ca.pem").write_bytes(made[peer.trusted])
    (directory / "server.pem").write_bytes(key + leaf + made["intermediate"])


@asynccontextmanager
async def serving(
    peer: Peer, directory: Path, requests: list[bytes] | None = None
) -> AsyncIterator[tuple[str, str]]:
    """Yield the address and the file to trust, and add each request to `requests`.

    Each response ends without TLS's `close_notify`.
    """
    _write_files(peer, directory)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers(f"{peer.ciphers}:@SECLEVEL=0")
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        context.minimum_version = context.maximum_version = peer.newest
    context.load_cert_chain(directory / "server.pem")
    is_over = threading.Event()

    def serve() -> None:
        while not is_over.is_set():
            with (
                suppress(OSError),
                listener.accept()[0] as plain,
                context.wrap_socket(plain, server_side=True) as sock,
            ):
                if (request := sock.recv(65536)) and requests is not None:
                    requests.append(request)
                sock.sendall(b"HTTP/1.0 200 OK\r\n\r\ntrue")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}", str(directory / "ca.pem")
        finally:
            is_over.set()
            socket.create_connection(listener.getsockname()).close()
            await asyncio.to_thread(thread.join)
