"""Errors, warnings and the banner for the keys that protect the ports between agents."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from registry.agent.process.banner import start_banner
from registry.config.flags import AgentFlags
from registry.config.loader import LoadedConfig, load_flags
from registry.errors import ConfigError
from support.access.authorities import ENCRYPT, VERIFY, FileAuthority
from support.access.secure_agents import member

ACL = {"acl": {"enabled": True, "default_policy": "deny"}}
NO_CERTIFICATE = {"cert_file": "", "key_file": ""}
CLIENT = NO_CERTIFICATE | {"server": False}


def load(keys: dict[str, Any], directory: Path) -> LoadedConfig:
    base = {"server": True, "bind_addr": "127.0.0.1", "data_dir": str(directory), "node_name": "a"}
    return load_flags(AgentFlags(values=base | FileAuthority(directory).issue() | keys))


@pytest.mark.parametrize(
    ("keys", "error"),
    [
        ({"verify_incoming": True, "ca_file": ""}, "verify_incoming needs ca_file"),
        ({"verify_outgoing": True, "ca_file": ""}, "verify_outgoing needs ca_file"),
        ({"verify_incoming_rpc": True} | NO_CERTIFICATE, "verify_incoming_rpc needs cert_file"),
        ({"auto_encrypt": {"tls": True}}, "only be used on a client"),
        ({"auto_encrypt": {"allow_tls": True}} | CLIENT, "only be used on a server"),
        ({"auto_encrypt": {"tls": True}, "ca_file": ""} | CLIENT, "to verify the servers"),
    ],
)
def test_a_setting_that_cannot_work_is_refused(
    keys: dict[str, Any], error: str, tmp_path: Path
) -> None:
    with pytest.raises(ConfigError, match=error):
        load(keys, tmp_path)


@pytest.mark.parametrize(
    ("keys", "gaps", "banner"),
    [
        (ACL | VERIFY | ENCRYPT, [], "true true true"),
        (ACL, ["server port is not protected", "gossip is not protected"], "false false false"),
        (ACL | ENCRYPT, ["any agent with the gossip key"], "true false false"),
        (ACL | ENCRYPT | CLIENT, ["can pose as a server"], "true false false"),
        (
            ACL | ENCRYPT | {"encrypt_verify_incoming": False, "verify_incoming_rpc": True},
            ["gossip is not protected"],
            "false true true",
        ),
        ({"verify_incoming": True, "datacenter": "dc2"}, ["any holder"], "false true true"),
        (VERIFY | {"datacenter": "dc2"}, ["not for server.dc2.consul"], "false true true"),
        ({"verify_outgoing": True}, ["not protected", "any certificate"], "false true false"),
        (VERIFY | {"auto_encrypt": {"allow_tls": True}}, ["to any host"], "false true true"),
    ],
)
def test_the_start_names_each_gap(
    keys: dict[str, Any], gaps: list[str], banner: str, tmp_path: Path
) -> None:
    loaded = load(keys, tmp_path)
    for gap, warning in zip(gaps, loaded.warnings, strict=True):
        assert gap in warning
    line = "Gossip: {}, TLS-Outgoing: {}, TLS-Incoming: {}".format(*banner.split())
    assert line in start_banner(loaded.config, "id")


@pytest.mark.parametrize("is_kept", [True, False])
async def test_the_banner_follows_the_keyring_file(is_kept: bool, tmp_path: Path) -> None:
    async with member(tmp_path, ENCRYPT | {"disable_keyring_file": not is_kept}, None):
        pass
    config = load(CLIENT, tmp_path).config
    assert ("Gossip: true" in start_banner(config, "id")) == is_kept
    # As a server, it would have no key for the WAN pool.
    assert "Gossip: false" in start_banner(replace(config, server=True), "id")
