"""HTTPS of a running agent whose certificate is renewed."""

import ssl
import subprocess
from pathlib import Path

import pytest

from registry.client import ApiError
from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess


def make_certificate(directory: Path) -> tuple[str, str]:
    """Create a certificate and its key, and return both in PEM format."""
    directory.mkdir()
    certificate = directory / "cert.pem"
    key = directory / "key.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    files = ["-subj", "/CN=localhost", "-keyout", str(key), "-out", str(certificate)]
    subprocess.run([*command.split(), *files], check=True, capture_output=True)
    return certificate.read_text(), key.read_text()


def test_a_reload_shows_the_renewed_certificate_and_refuses_a_broken_pair(tmp_path: Path) -> None:
    first = make_certificate(tmp_path / "1")
    second = make_certificate(tmp_path / "2")
    certificate = tmp_path / "cert.pem"
    key = tmp_path / "key.pem"
    (port,) = free_ports(1)
    https = {"addresses": {"https": "127.0.0.1"}, "ports": {"https": port}}
    files = {"cert_file": str(certificate), "key_file": str(key)}

    def shown() -> str:
        return ssl.get_server_certificate(("127.0.0.1", port), timeout=10).strip()

    certificate.write_text(first[0])
    key.write_text(first[1])
    agent = AgentProcess(tmp_path, arguments=["-dev"])
    agent.write_config("10-https.json", {**https, **files})
    agent.start()
    try:
        assert shown() == first[0].strip()
        certificate.write_text(second[0])
        with pytest.raises(ApiError, match=r"key_file: .*key\.pem is not the key of the cert"):
            agent.client.request("PUT", "/v1/agent/reload")
        assert shown() == first[0].strip()
        key.write_text(second[1])
        agent.client.request("PUT", "/v1/agent/reload")
        assert shown() == second[0].strip()
    finally:
        agent.kill()
