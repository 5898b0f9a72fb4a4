"""The settings that a Consul client with `auto_config` has received from its servers.

Our servers do not hand out settings. But Consul stores the last received settings in its data
directory. An agent that takes over this directory applies them before its files, as Consul does.
"""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from registry.config.error_collector import ErrorCollector
from registry.config.files import ConfigSource, Unreadable, read_source
from registry.runtime import start_state

SWITCH = "auto_config.enabled"
FILE_NAME = "auto-config.json"

#: Our key -> its path under `Config` in Consul's file.
_KEYS = {
    "datacenter": "Datacenter",
    "primary_datacenter": "PrimaryDatacenter",
    "node_name": "NodeName",
    "retry_join": "Gossip.RetryJoinLAN",
    "encrypt": "Gossip.Encryption.Key",
    "encrypt_verify_incoming": "Gossip.Encryption.VerifyIncoming",
    "encrypt_verify_outgoing": "Gossip.Encryption.VerifyOutgoing",
    "acl.enabled": "ACL.Enabled",
    "acl.policy_ttl": "ACL.PolicyTTL",
    "acl.role_ttl": "ACL.RoleTTL",
    "acl.token_ttl": "ACL.TokenTTL",
    "acl.down_policy": "ACL.DownPolicy",
    "acl.default_policy": "ACL.DefaultPolicy",
    "acl.enable_key_list_policy": "ACL.EnableKeyListPolicy",
    "acl.enable_token_persistence": "ACL.EnableTokenPersistence",
    "acl.tokens.agent": "ACL.Tokens.Agent",
    "tls.defaults.verify_outgoing": "TLS.VerifyOutgoing",
    "tls.defaults.tls_min_version": "TLS.MinVersion",
    "tls.defaults.tls_cipher_suites": "TLS.CipherSuites",
    "tls.internal_rpc.verify_server_hostname": "TLS.VerifyServerHostname",
}


class ReceivedSettings(ConfigSource, frozen=True):
    """Consul's stored `auto_config` settings, as a source of configuration.

    If Consul has stored none, `auto_config.enabled` is refused.
    """


def received_settings(
    sources: Sequence[ConfigSource], errors: ErrorCollector
) -> ReceivedSettings | None:
    """Return Consul's stored settings if the sources turn `auto_config` on, else None."""
    if not any(SWITCH in source.decoded.ignored for source in sources):
        return None
    written = {path: value for source in sources for path, value in source.written().items()}
    if not written[SWITCH] or not written.get("data_dir"):
        return None
    path = Path(start_state.absolute(written["data_dir"]), FILE_NAME)
    try:
        stored = json.loads(path.read_bytes())
        if not isinstance(_member(stored, "Config"), dict):
            raise ValueError("it has no member Config")
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        errors.add(Unreadable(f"cannot read Consul's settings: {error}", file=str(path)))
        return None
    # If Consul had fetched a certificate, turn on `auto_encrypt` to fetch a new one. The stored
    # certificate is of no use, because Consul's service mesh CA has signed it.
    keys: dict[str, Any] = {"auto_encrypt": {"tls": bool(stored.get("Certificate"))}}
    for key, place in _KEYS.items():
        if (value := _member(stored["Config"], place)) not in (None, ""):
            *sections, name = key.split(".")
            section = keys
            for each in sections:
                section = section.setdefault(each, {})
            section[name] = value
    return ReceivedSettings(str(path), "", read_source(str(path), "", keys, errors).decoded)


def _member(value: Any, place: str) -> Any:
    for name in place.split("."):
        value = value.get(name) if isinstance(value, dict) else None
    return value
