"""A file of the agent gives the result of its clean form, or is refused with the cause."""

import json
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from registry.app.validation import validate_paths
from registry.client import Settings
from registry.client.connector import token_of
from registry.config.loader import load_config
from registry.config.watched_paths import file_versions
from registry.errors import ConfigError
from registry.runtime.key_files import read_keys
from registry.runtime.network_defaults import trusting_context
from support.access.authorities import ENCRYPT, FileAuthority

ENCODINGS = ["utf-8-sig", "utf-16", "utf-32"]


def load(directory: Path):
    return load_config(["-dev", f"-config-dir={directory}"])


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_byte_order_mark_names_the_encoding(tmp_path, encoding):
    (tmp_path / "a.json").write_text('{"service": {"name": "a", "tags": ["é"]}}', encoding)
    (tmp_path / "b.hcl").write_text("node_meta { a = <<E\né\nE\n}", encoding, newline="\r\n")
    loaded = load(tmp_path)
    assert (loaded.services[0].tags, loaded.config.node_meta) == (("é",), {"a": "é\n"})


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_token_and_a_key_may_have_a_byte_order_mark(tmp_path, encoding):
    (path := tmp_path / "file").write_text(f"{ENCRYPT['encrypt']}\r\n", encoding)
    path.chmod(0o600)
    assert token_of(Settings(token_file=str(path))) == ENCRYPT["encrypt"]
    assert [*read_keys(str(path)).values()] == [b"k" * 32]


def test_a_certificate_may_have_any_remark(tmp_path):
    text = f"\ufeff# Zürich\n{FileAuthority(tmp_path).file.read_text()}"
    assert len(trusting_context(ca_pem=text).get_ca_certs()) == 1
    with pytest.raises(OSError, match="no start line"):
        trusting_context(ca_pem="ü")  # must not trust the system's authorities


@pytest.mark.parametrize("key", ["ca_file", "cert_file", "key_file"])
def test_the_agent_reads_pem_files_with_a_mark_or_a_remark(tmp_path, key):
    settings = FileAuthority(tmp_path).issue()
    (tmp_path / "a.json").write_text(json.dumps(settings))
    content = (path := Path(settings[key])).read_bytes()
    for start in (b"\xef\xbb\xbf", "# Zürich\n".encode(), b"# Z\xfcrich\n"):
        path.write_bytes(start + content.replace(b"\n", b"\r\n"))
        assert load(tmp_path).config.tls.https.cert_file == settings["cert_file"]
    path.write_text(content.decode(), "utf-16")
    with pytest.raises(ConfigError, match=f"{key}: OpenSSL cannot read UTF-16"):
        load(tmp_path)


def test_a_passphrase_is_not_blamed_on_the_certificate(tmp_path):
    settings = FileAuthority(tmp_path).issue()
    path = Path(settings["key_file"])
    key = serialization.load_pem_private_key(path.read_bytes(), None)
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    path.write_bytes(key.private_bytes(*form, serialization.BestAvailableEncryption(b"x")))
    (tmp_path / "a.json").write_text(json.dumps(settings))
    with pytest.raises(ConfigError, match=r"key_file: the key in \S+ has a passphrase"):
        load(tmp_path)


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("a.hcl", 'node_meta {\nrule = "^/v\\d+"\n}', r":2: .*backslash in a string as \\\\"),
        ("a.hcl", "# access\racl { enabled = true }", ":1: this comment hides the next lines"),
        ("a.hcl", 'node_name =\xa0"a"', ":1:.*no-break space"),
        ("a.json", '{"service":\n{"name": "web\u200b"}}', r":2: .*U\+200B"),
        ("a.json", "{\n<<<<<<< HEAD\n}", ":2: .*merge conflict"),
        ("a.json", b'{\n"node_name": "\xe9"}', ":2: .*save it as UTF-8"),
        ("a.json", b"\0GITCRYPT\0\xf3", ":1: .*git-crypt"),
        pytest.param("a.json", " " * (9 << 20), ": the file has over 8 MiB", id="large"),
        pytest.param("a.hcl", f"a = [{'1,' * 500_001}]", ": .*over 500000 values", id="many"),
        pytest.param(
            "a.json", json.dumps(dict.fromkeys(range(10_001))), ": .*10000 keys", id="wide"
        ),
        pytest.param("a.json", '{"a":' * 99 + "1" + "}" * 99, ": .*deeper than 64", id="deep"),
    ],
)
def test_an_unclear_file_is_refused(tmp_path, name, content, cause):
    (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
    with pytest.raises(ConfigError, match=name + cause):
        load(tmp_path)


def test_the_escapes_of_hcl_are_accepted(tmp_path):
    text = '# C:\\data\nnode_meta { a = "\\\\d\\"\\u200b\\t" b = <<E\n\\d\nE\n}'
    (tmp_path / "a.hcl").write_text(text)
    assert load(tmp_path).config.node_meta == {"a": '\\d"\u200b\t', "b": "\\d\n"}


@pytest.mark.parametrize(
    "content",
    [
        {f"key_{n}": 1 for n in range(5000)},
        {"services": [{"name": "a", f"key_{n}": 1} for n in range(5000)]},
    ],
)
def test_a_file_is_not_searched_for_all_its_errors(tmp_path, content):
    (tmp_path / "a.json").write_text(json.dumps(content))
    assert 100 <= len(validate_paths([tmp_path]).errors.found) <= 101


def test_a_skipped_file_is_named_unless_it_was_set_aside(tmp_path):
    named = {"web.json.txt": "{}", "acl.conf": "acl {\n}", "tls": '{"verify_incoming": true}'}
    others = {"web.json.bak": "{}", "a.hcl.dpkg-old": "acl {}", "run.sh": "datacenter=1"}
    for name, text in (named | others).items():
        (tmp_path / name).write_text(text, "utf-16")
    warnings = [each for each in load(tmp_path).warnings if "is not read" in each]
    assert {Path(each.partition(":")[0]).name for each in warnings} == named.keys()


def test_an_edit_is_noticed_without_notifications_in_any_case_of_the_suffix(tmp_path):
    before = file_versions(str(tmp_path), [".json"])
    (tmp_path / "db.JSON").write_text("{}")
    assert file_versions(str(tmp_path), [".json"]) != before
