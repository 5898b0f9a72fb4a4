"""Reads `secrets.key_file`: one key per line, and comments after `#`."""

from base64 import b64decode
from pathlib import Path

from registry.errors import SecretUnavailable
from registry.values.encryption.fingerprints import fingerprint
from registry.values.text.file_text import file_text

_KEY_BYTES = 32
_REMEDY = "copy that of another server, or for a new cluster run: registry keygen"


def read_keys(path: str) -> dict[bytes, bytes]:
    """The keys of the file by id, in order. Raises `SecretUnavailable` if the file is invalid."""
    try:
        if not Path(path).is_file():
            raise key_file_error(path, f"is not a file; {_REMEDY}")
        if Path(path).stat().st_mode & 0o006:
            raise key_file_error(path, "is open to all users; use: chmod 600")
        lines = file_text(Path(path).read_bytes(), errors="replace").encode().splitlines()
    except OSError as error:
        raise key_file_error(path, f"cannot be read: {error.strerror}") from error
    keys = {}
    for number, line in enumerate(lines, 1):
        if text := line.partition(b"#")[0].strip():
            key = _decoded(text)
            if len(key) != _KEY_BYTES:
                raise key_file_error(path, f"line {number} is not {_KEY_BYTES} bytes in base64")
            keys[bytes.fromhex(fingerprint(key))] = key
    if not keys:
        raise key_file_error(path, f"has no key; {_REMEDY}")
    return keys


def _decoded(text: bytes) -> bytes:
    try:
        return b64decode(text, validate=True)
    except ValueError:
        return b""


def key_file_error(path: str, text: str) -> SecretUnavailable:
    return SecretUnavailable(f'secrets.key_file "{path}" {text}')
