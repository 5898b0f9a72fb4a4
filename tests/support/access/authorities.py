"""Certificate authorities and gossip keys for tests."""

import itertools
from base64 import b64encode
from datetime import timedelta
from pathlib import Path
from typing import Any

from registry.runtime.certificates import new_authority, new_certificate, new_key, public_key

KEY = b"k" * 32
OTHER_KEY = b"o" * 16
ENCRYPT = {"encrypt": b64encode(KEY).decode()}
VERIFY = {"verify_incoming": True, "verify_outgoing": True, "verify_server_hostname": True}


class FileAuthority:
    """An authority that writes its files to a new directory."""

    def __init__(self, directory: Path, days: float = 2) -> None:
        self.file = directory / "trusted" / "ca.pem"
        self.file.parent.mkdir(parents=True)
        self._paths = (directory / f"{number}.pem" for number in itertools.count())
        self.key = new_key()
        self.file.write_text(new_authority(self.key, "test", timedelta(days=days)))

    def issue(self, name: str = "server.dc1.consul", minutes: float = 60) -> dict[str, Any]:
        """Return the configuration keys of an agent with a new certificate."""
        key = new_key()
        cert_file = next(self._paths)
        key_file = next(self._paths)
        certificate = new_certificate(
            self.file.read_text(),
            self.key,
            public_key(key),
            name=name,
            lifetime=timedelta(minutes=minutes),
            dns_names=[name],
            addresses=["127.0.0.1"],
        )
        cert_file.write_text(certificate)
        key_file.write_text(key)
        return {"ca_file": str(self.file), "cert_file": str(cert_file), "key_file": str(key_file)}
