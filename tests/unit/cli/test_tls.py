"""`registry tls`, and the flags with which a client uses its files."""

import shutil
import subprocess
from pathlib import Path

import pytest
from cryptography import x509

from registry.cli.main import main
from registry.runtime.certificates import dns_names_of
from registry.testing.agent_thread import agent_thread
from registry.testing.ports import free_ports


def run(line: str) -> int:
    return main(line.split())


@pytest.fixture(autouse=True)
def _in_a_directory_with_an_authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert run("tls ca create -name-constraint -additional-name-constraint=example.com") == 0


@pytest.mark.parametrize(("name", "is_valid"), [("a.example.com", True), ("example.org", False)])
def test_openssl_accepts_the_names_that_the_authority_allows(name: str, is_valid: bool) -> None:
    for _ in range(2):
        assert run(f"tls cert create -server -dc=eu -node=n -additional-dnsname={name}") == 0
    names = dns_names_of(Path("eu-server-consul-1.pem").read_text())
    assert names == ["server.eu.consul", "localhost", name, "n.server.eu.consul"]
    assert {path.stat().st_mode & 0o777 for path in Path().glob("*-key.pem")} == {0o600}
    verify = "openssl verify -x509_strict -CAfile consul-agent-ca.pem eu-server-consul-0.pem"
    assert (subprocess.run(verify.split(), check=False).returncode == 0) == is_valid


def test_an_authority_with_its_own_name_and_a_cluster_id() -> None:
    assert run("tls ca create -domain=shop -common-name=Shop -cluster-id=4a") == 0
    certificate = x509.load_pem_x509_certificate(Path("shop-agent-ca.pem").read_bytes())
    assert certificate.subject.rfc4514_string() == "CN=Shop"
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [name.value for name in names] == ["spiffe://4a.shop"]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("ca create", "consul-agent-ca.pem already exists."),
        ("ca create -domain=../x", "is not a DNS name"),
        ("ca create -domain=a -cluster-id=ä", "-cluster-id: "),
        ("cert create", "either -server, -client, or -cli"),
        ("cert create -server -cli", "either -server, -client, or -cli"),
        ("cert create -client -node=a", "-node requires -server"),
        ("cert create -client -additional-dnsname=server.dc1.consul", "reserved for servers"),
        ("cert create -server -additional-ipaddress=x", "IPv4 or IPv6"),
        ("cert create -server -dc=a/b", "is not a DNS name"),
        ("cert create -server -days=0", "-days must be between"),
        ("cert create -server -ca=none", "open none: no such file"),
        ("cert create -server -key=consul-agent-ca.pem", "not a private key"),
    ],
)
def test_an_error_gets_one_line(line: str, error: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(f"tls {line}") == 1
    (printed,) = capsys.readouterr().err.splitlines()
    assert error in printed
    assert len(list(Path().iterdir())) == 2


@pytest.mark.parametrize("key", ["verify_incoming", "verify_incoming_https"])
def test_https_needs_the_certificate_flags(key: str) -> None:
    assert run("tls cert create -server") == run("tls cert create -cli") == 0
    Path("trusted").mkdir()
    shutil.copy("consul-agent-ca.pem", "trusted")
    (port,) = free_ports(1)
    config = {
        "ca_file": "consul-agent-ca.pem",
        "cert_file": "dc1-server-consul-0.pem",
        "key_file": "dc1-server-consul-0-key.pem",
        key: True,
    }
    members = f"members -http-addr=https://127.0.0.1:{port}"
    own = "-client-cert=dc1-cli-consul-0.pem -client-key=dc1-cli-consul-0-key.pem"
    with agent_thread(config=config, arguments=["-dev", f"-https-port={port}"]):
        assert run(f"{members} {own} -ca-file=consul-agent-ca.pem") == 0
        assert run(f"{members} {own} -ca-path=trusted -tls-server-name=server.dc1.consul") == 0
        assert run(f"{members} {own} -ca-path=trusted -tls-server-name=other") == 1
        assert run(f"{members} -ca-path=trusted") == 1
        assert run(f"{members} {own}") == 1
