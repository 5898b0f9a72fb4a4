"""Decrypts the `{cipher}` values that Spring Cloud Config Server's `/encrypt` produces.

With a symmetric key, a value is `hex(IV + AES-256-CBC data)`, and PBKDF2 derives the AES key from
the key's text. With RSA, it is `base64(2-byte length + RSA-encrypted password + IV + AES data)`,
and the AES key is derived from that random password.

The functions import `cryptography` themselves, so that an agent without keys does not load it.
"""

import base64
import hashlib
import re
from collections.abc import Callable
from functools import cached_property, lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

import msgspec

from registry.plugin_api import file_text

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey

MARK: Final = "{cipher}"
#: The most decrypted values that are cached. RSA takes milliseconds per value, and all instances of
#: an application read the same values.
_KEPT_MAX: Final = 1024
#: The longest encrypted value. It bounds the memory of the cache.
_TEXT_CHARACTERS_MAX: Final = 32 << 10
_BLOCK_BYTES: Final = 16
#: Matches options such as `{key:alias}`, which chooses among the keys of a key store.
_OPTIONS: Final = re.compile(r"(?:\{[^{}]*\})*")
_JAVA_KEY_STORES: Final = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")
_PKCS12: Final = (b"\x30\x80", b"\x30\x82", b"\x30\x83")


class Key(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, dict=True):
    #: A PKCS12 key store, or a file with the text of `encrypt.key`, which may be an RSA key as PEM.
    file: str
    #: A file with the password of the key store.
    password_file: str = ""
    #: The value of Spring's `encrypt.salt` or `encrypt.rsa.salt`.
    salt: str = "deadbeef"
    #: The value of Spring's `encrypt.rsa.algorithm`.
    algorithm: Literal["default", "oaep"] = "default"
    #: The value of Spring's `encrypt.rsa.strong`: whether AES uses GCM instead of CBC.
    strong: bool = False

    def __post_init__(self) -> None:
        if not re.fullmatch(r"([0-9a-fA-F]{2})+", self.salt):
            raise ValueError("salt must be pairs of hexadecimal digits")
        _ = self._decrypt  # load the key now, so that a bad file stops the start

    def decrypt(self, value: str) -> str | None:
        """The plain text of a value that starts with `MARK`, or None if this key does not fit."""
        options = _OPTIONS.match(value)
        assert options is not None
        if len(value) > _TEXT_CHARACTERS_MAX:
            return None
        return self._decrypt(value[options.end() :])

    @cached_property
    def _decrypt(self) -> Callable[[str], str | None]:
        data = _read(self.file)
        salt = bytes.fromhex(self.salt)
        if data.startswith(_JAVA_KEY_STORES):
            remedy = "convert it with `keytool -importkeystore -deststoretype pkcs12`"
            raise ValueError(f"{self.file} is a key store in Java's old format: {remedy}")
        if data.startswith(_PKCS12) or b"-----BEGIN" in data:
            decrypt = partial(self._with_rsa, self._private_key(data), salt)
        else:
            decrypt = partial(_with_password, data.rstrip(b"\r\n"), salt)
        return lru_cache(_KEPT_MAX)(partial(_text_or_none, decrypt))

    def _private_key(self, data: bytes) -> RSAPrivateKey:
        from cryptography.exceptions import UnsupportedAlgorithm
        from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
        from cryptography.hazmat.primitives.serialization import load_pem_private_key, pkcs12

        password = _read(self.password_file).rstrip(b"\r\n") if self.password_file else None
        try:
            if data.startswith(_PKCS12):
                key = pkcs12.load_key_and_certificates(data, password)[0]
            else:
                key = load_pem_private_key(data, password)
        except ValueError, TypeError, UnsupportedAlgorithm:
            key = None
        if not isinstance(key, RSAPrivateKey):
            raise ValueError(f"{self.file} has no private RSA key, or password_file does not fit")
        return key

    def _with_rsa(self, key: RSAPrivateKey, salt: bytes, text: str) -> bytes:
        from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP, PKCS1v15
        from cryptography.hazmat.primitives.hashes import SHA1

        data = base64.b64decode(text)
        end = 2 + int.from_bytes(data[:2])
        padding = OAEP(MGF1(SHA1()), SHA1(), None) if self.algorithm == "oaep" else PKCS1v15()
        password = key.decrypt(data[2:end], padding).hex().encode()
        return _with_aes(password, salt, data[end:], is_gcm=self.strong)


def _read(path: str) -> bytes:
    try:
        data = Path(path).read_bytes()
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from None
    if not data.startswith((*_JAVA_KEY_STORES, *_PKCS12)):
        data = file_text(data, errors="replace").encode()
    if not data.strip():
        raise ValueError(f"{path} is empty")
    return data


def _text_or_none(decrypt: Callable[[str], bytes], text: str) -> str | None:
    from cryptography.exceptions import InvalidTag

    try:
        return decrypt(text).decode()
    except ValueError, InvalidTag:
        return None


def _with_password(password: bytes, salt: bytes, text: str) -> bytes:
    return _with_aes(password, salt, bytes.fromhex(text), is_gcm=False)


def _with_aes(password: bytes, salt: bytes, data: bytes, *, is_gcm: bool) -> bytes:
    from cryptography.hazmat.primitives.ciphers import Cipher, aead, algorithms, modes
    from cryptography.hazmat.primitives.padding import PKCS7

    key = hashlib.pbkdf2_hmac("sha1", password, salt, iterations=1024, dklen=32)
    iv = data[:_BLOCK_BYTES]
    encrypted = data[_BLOCK_BYTES:]
    if is_gcm:
        return aead.AESGCM(key).decrypt(iv, encrypted, None)
    decryptor = Cipher(algorithms.AES(key), modes.CBC(iv)).decryptor()
    unpadder = PKCS7(8 * _BLOCK_BYTES).unpadder()
    padded = decryptor.update(encrypted) + decryptor.finalize()
    return unpadder.update(padded) + unpadder.finalize()
