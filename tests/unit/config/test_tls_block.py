"""The `tls` block: the keys of each listener, its defaults, and the former names."""

import ssl
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest
from cryptography.x509 import load_der_x509_certificate

from registry.agent.encryption.rules import security_rules
from registry.config.loader import LoadedConfig, load_config
from registry.config.reload_plan import plan_reload
from registry.config.tls import server_context
from registry.errors import ConfigError
from registry.http.schemas.debug_config import debug_config
from support.access.authorities import FileAuthority
from support.access.secure_agents import config_of

#: The suites that today's Consul documents.
SUITES = [
    f"TLS_ECDHE_{kind}_WITH_{cipher}"
    for kind in ("ECDSA", "RSA")
    for cipher in (
        *("AES_128_CBC_SHA", "AES_128_CBC_SHA256", "AES_128_GCM_SHA256"),
        *("AES_256_CBC_SHA", "AES_256_GCM_SHA384", "CHACHA20_POLY1305_SHA256"),
    )
]


@pytest.fixture(autouse=True)
def _beside_certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    FileAuthority(tmp_path).issue()
    monkeypatch.chdir(tmp_path)


CA = 'ca_file = "trusted/ca.pem"'
PAIR = 'cert_file = "0.pem" key_file = "1.pem"'


def load(*files: str) -> LoadedConfig:
    for number, text in enumerate(files):
        Path(f"{number}.hcl").write_text(text)
    return load_config(["-dev", *(f"-config-file={number}.hcl" for number in range(len(files)))])


def block(section: str, keys: str) -> str:
    return f"tls {{ {section} {{ {keys} }} }}\n"


ON = "verify_incoming = true"
OFF = "verify_incoming = false"


@pytest.mark.parametrize(
    ("files", "https", "rpc"),
    [
        ([block("defaults", ON)], True, True),
        ([f"tls {{ defaults {{ {ON} }} https {{ {OFF} }} }}"], False, True),
        ([block("https", OFF), block("defaults", ON)], False, True),
        ([block("internal_rpc", OFF), ON], True, False),
        ([block("grpc", ON)], False, False),
        ([f"{ON} verify_incoming_https = false"], False, True),
        (["verify_incoming_rpc = true", block("defaults", OFF)], False, True),
        # In one file the new name wins, otherwise the later file.
        ([block("defaults", OFF) + ON], False, False),
        ([block("defaults", OFF), ON], True, True),
        ([ON, block("defaults", OFF)], False, False),
    ],
)
def test_precedence(files: list[str], https: bool, rpc: bool) -> None:
    config = load(f"{CA} {PAIR}", *files).config
    assert (server_context(config).verify_mode is ssl.CERT_REQUIRED) == https
    assert security_rules(config).accepts_only_tls == rpc


def name_shown_by(context: ssl.SSLContext) -> str:
    """Return the common name in the certificate of a listener. It is not verified."""
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    dialling.check_hostname = False
    dialling.verify_mode = ssl.CERT_NONE
    up = ssl.MemoryBIO()
    down = ssl.MemoryBIO()
    client = dialling.wrap_bio(down, up)
    server = context.wrap_bio(up, down, server_side=True)
    for side in (client, server, client):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    shown = load_der_x509_certificate(client.getpeercert(binary_form=True) or b"")
    return shown.subject.rfc4514_string().removeprefix("CN=")


@pytest.mark.parametrize("trust", ["ca_file", "ca_path"])
@pytest.mark.parametrize("inheriting", ["https", "internal_rpc"])
def test_each_listener_uses_its_own_keys(inheriting: str, trust: str, tmp_path: Path) -> None:
    sections: dict[str, Any] = {}
    for name, version, suite in (("https", "TLSv1_3", 2), ("internal_rpc", "TLSv1_2", 4)):
        authority = FileAuthority(tmp_path / name)
        issued = authority.issue(name)
        sections[name] = {
            "cert_file": issued["cert_file"],
            "key_file": issued["key_file"],
            trust: str(authority.file if trust == "ca_file" else authority.file.parent),
            "tls_min_version": version,
            "tls_cipher_suites": SUITES[suite],
            "verify_incoming": name == "https",
            "verify_outgoing": name != "https",
        }
    sections["internal_rpc"]["verify_server_hostname"] = True
    sections["defaults"] = sections.pop(inheriting)
    config = config_of({"server": True, "tls": sections})
    rules = security_rules(config)
    assert rules.accepting is not None
    assert rules.dialling is not None
    assert (rules.dials_only_tls, rules.verifies_server_name) == (True, True)
    for name, context, version, bits, mode in (
        ("https", server_context(config), ssl.TLSVersion.TLSv1_3, 128, ssl.CERT_REQUIRED),
        ("internal_rpc", rules.accepting, ssl.TLSVersion.TLSv1_2, 256, ssl.CERT_NONE),
        ("internal_rpc", rules.dialling, ssl.TLSVersion.TLSv1_2, 256, ssl.CERT_REQUIRED),
    ):
        trusted = ssl.PEM_cert_to_DER_cert((tmp_path / name / "trusted/ca.pem").read_text())
        assert context.get_ca_certs(binary_form=True) == [trusted]
        assert (context.minimum_version, context.verify_mode) == (version, mode)
        offered = [each for each in context.get_ciphers() if each["protocol"] != "TLSv1.3"]
        assert [each["strength_bits"] for each in offered] == [bits]
        assert context is rules.dialling or name_shown_by(context) == name


@pytest.mark.parametrize("name", ["TLS_AUTO", "TLSv1_2", "TLSv1_3", "tls12", "tls13"])
def test_both_spellings_of_a_version_work_in_both_places(name: str) -> None:
    line = f'tls_min_version = "{name}"'
    for text in (line, block("https", line)):
        version = server_context(load(text).config).minimum_version
        assert version.name == ("TLSv1_3" if name.endswith("3") else "TLSv1_2")


def test_all_documented_cipher_suites_are_offered() -> None:
    config = load(block("defaults", f'tls_cipher_suites = "{", ".join(SUITES)},"')).config
    offered = [each for each in server_context(config).get_ciphers() if "ECDHE" in each["name"]]
    assert len(offered) == len(SUITES)


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ('server_name = "a"', "without effect: server_name"),
        (block("grpc", f'{ON} cert_file = "none"'), "tls.grpc.verify_incoming, tls.grpc.cert_file"),
        (block("https", "verify_outgoing = true"), "without effect: tls.https.verify_outgoing"),
        (block("https", 'tls_min_version = "TLSv1_0"'), "1.0 and 1.1 are not offered"),
        (
            f'tls_cipher_suites = "{SUITES[2]},TLS_RSA_WITH_3DES_EDE_CBC_SHA"',
            "not offered: TLS_RSA_WITH_3DES_EDE_CBC_SHA",
        ),
        (f'tls_cipher_suites = "{SUITES[2]}" tls_min_version = "TLSv1_3"', "requires TLS 1.3"),
        (f"{CA} verify_outgoing = true", "this server has no cert_file"),
        (f'{CA} {PAIR} verify_server_hostname = true datacenter = "b"', "not for server.b.consul"),
        ('cert_file = "0.pem"', "without effect: cert_file: key_file is not set"),
        (block("https", 'key_file = "1.pem"'), "without effect: tls.https.key_file: cert_file is"),
        ("auto_encrypt { allow_tls = true }", "without effect: auto_encrypt.allow_tls"),
        ('auto_encrypt { dns_san = ["a"] }', "without effect: auto_encrypt.dns_san"),
        (
            f'{CA} server = false data_dir = "d" auto_encrypt {{ tls = true ip_san = ["x"] }}',
            "ip_san: 'x' is ignored",
        ),
    ],
)
def test_what_consul_starts_with_is_only_warned_of(text: str, warning: str) -> None:
    assert warning in "\n".join(load(text).warnings)


@pytest.mark.parametrize(
    ("files", "error"),
    [
        (["\n" + ON], r"0.hcl:2: verify_incoming needs ca_file"),
        ([block("https", ON), block("internal_rpc", CA)], r"0.hcl:1: tls.https.verify_incoming ne"),
        ([f'{CA} {ON} cert_file = "0.pem"'], r"verify_incoming needs cert_file and key_file"),
        ([CA, block("defaults", 'ca_file = "no"')], r"1.hcl:1: tls.defaults.ca_file: cannot read"),
        ([block("defaults", CA), 'ca_file = "no"'], r"1.hcl:1: ca_file: cannot read"),
        ([block("https", 'key_file = "0.pem"'), PAIR], r"1.hcl:1: cert_file: no certificate and"),
        ([block("https", 'tls_min_version = "1.2"')], r"0.hcl:1: tls.https.tls_min_version: '1.2'"),
    ],
)
def test_an_error_names_the_key_as_it_is_written(files: list[str], error: str) -> None:
    with pytest.raises(ConfigError, match=error) as raised:
        load(*files)
    assert len(raised.value.errors) == 1


def test_a_reload_reports_the_listeners_that_change() -> None:
    old = load(block("internal_rpc", f"{CA} {OFF}"))
    new = load(block("internal_rpc", f"{CA} {OFF}"), block("defaults", f"{CA} {ON}"))
    assert list(map(attrgetter("name", "outcome"), plan_reload(old, new).items)) == [
        ("tls.https.ca_file", "applied"),
        ("tls.https.verify_incoming", "applied"),
    ]


def test_debug_config_has_the_names_of_both_generations() -> None:
    shown = debug_config(load(block("defaults", f"{CA} {PAIR} {ON}"), block("https", OFF)).config)
    https = shown["TLS"]["HTTPS"]
    rpc = shown["TLS"]["InternalRPC"]
    assert https["CAFile"] == rpc["CAFile"] == shown["CAFile"] == "trusted/ca.pem"
    assert https["VerifyIncoming"] is shown["VerifyIncomingHTTPS"] is False
    assert rpc["VerifyIncoming"] is shown["VerifyIncomingRPC"] is True


@pytest.mark.parametrize(("suffix", "listener"), [("rpc", "internal_rpc"), ("https", "https")])
def test_a_former_name_that_turns_off_verify_incoming_is_named(suffix: str, listener: str) -> None:
    old = f"verify_incoming_{suffix} = false"

    def warnings(*files: str) -> list[str]:
        return [each for each in load(f"{CA} {PAIR}", *files).warnings if "turns off" in each]

    (warning,) = warnings(ON, old)
    assert warning.startswith(f"2.hcl:1: {old} turns off verify_incoming = true")
    assert f"tls.{listener}.verify_incoming = false" in warning
    assert not warnings(old)
    assert not warnings(ON, block(listener, OFF))
    assert not warnings(ON, old, block(listener, ON))


@pytest.mark.parametrize("gossip", ["", 'encrypt = "MDEyMzQ1Njc4OWFiY2RlZg=="'])
def test_the_advice_does_not_ask_for_a_key_that_is_set(gossip: str) -> None:
    loaded = load(f"{CA} {PAIR} {ON} verify_incoming_rpc = false acl {{ enabled = true }} {gossip}")
    (warning,) = (each for each in loaded.warnings if "act as a server" in each)
    assert "set tls.internal_rpc.verify_incoming (verify_incoming_rpc) and" in warning
