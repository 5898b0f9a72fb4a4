"""A Consul client with `auto_config` keeps the settings that it has received."""

import json
from pathlib import Path

import pytest

from registry.config.loader import load_config
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from support.access.authorities import FileAuthority

KEY = "AAAAAAAAAAAAAAAAAAAAAA=="
RECEIVED = {
    "Config": {
        "Datacenter": "east",
        "NodeName": "n1",
        "SegmentName": "",
        "ACL": {"Enabled": True, "DefaultPolicy": "deny", "RoleTTL": "", "Tokens": {"Agent": "t"}},
        "Gossip": {"Encryption": {"Key": KEY}, "RetryJoinLAN": ["10.0.0.1:8301"]},
        "TLS": {"VerifyOutgoing": True, "VerifyServerHostname": True, "MinVersion": "tls12"},
    },
    "Certificate": {"CertPEM": "…"},
}


def load(directory: Path, *flags: str) -> AgentConfig:
    keys = {"auto_config": {"enabled": True}, "ca_file": str(FileAuthority(directory).file)}
    (file := directory / "client.json").write_text(json.dumps(keys))
    given = [f"-config-file={file}", f"-data-dir={directory}", "-bind=127.0.0.1", *flags]
    return load_config(given).config


def test_received_settings_come_before_the_given_ones(tmp_path: Path) -> None:
    (tmp_path / "auto-config.json").write_text(json.dumps(RECEIVED))
    config = load(tmp_path, "-node=given")
    assert (config.datacenter, config.node_name, config.encrypt) == ("east", "given", KEY)
    acl = config.acl
    assert (acl.enabled, acl.default_policy, acl.tokens.agent) == (True, "deny", "t")
    assert config.retry_join == ("10.0.0.1:8301",)
    assert config.auto_encrypt.tls
    assert config.tls.internal_rpc.verify_server_hostname


@pytest.mark.parametrize(
    ("content", "error"),
    [(None, "auto_config.enabled"), ("{", "auto-config.json"), ("[]", "auto-config.json")],
)
def test_without_them_the_agent_does_not_start(
    tmp_path: Path, content: str | None, error: str
) -> None:
    if content is not None:
        (tmp_path / "auto-config.json").write_text(content)
    with pytest.raises(ConfigError, match=error):
        load(tmp_path)
