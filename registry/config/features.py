"""What becomes of the settings of a feature that `plugins.disable` turns off."""

from collections.abc import Container, Mapping
from typing import Any

from msgspec.structs import replace

from registry.config.validation_report import KeyReport, KeyStatus
from registry.config.values import AgentConfig
from registry.values.kv_versions import KvVersions


def without_disabled_features(
    config: AgentConfig, given: Mapping[str, Any], warnings: list[str | KeyReport]
) -> AgentConfig:
    """Turn off the settings of disabled features, and warn about those that the user has set.

    Settings that security depends on, such as `audit`, are instead rejected by `rules`.
    """
    asking: dict[str, dict[str, object]] = {
        "acl": {"acl.record_usage": config.acl.record_usage},
        "appconfig": {"release_dir": config.release_dir},
        "console": {
            # -dev turns the UI on by itself, which deserves no warning.
            "ui_config.enabled": config.ui_config.enabled and not config.dev_mode,
            "ui_config.dir": config.ui_config.dir,
        },
        "dns": {
            "ports.dns": given.get("ports", {}).get("dns", 0) > 0,
            "addresses.dns": config.addresses.dns,
            "recursors": config.recursors,
        },
        "exec": {"disable_remote_exec": not config.disable_remote_exec},
        "external_checks": {"external_check_cidrs": config.external_check_cidrs},
        "kv": {"kv_versions": config.kv_versions != KvVersions()},
    }
    for feature, keys in asking.items():
        if feature in config.plugins.disable:
            reason = f'plugins.disable has "{feature}"'
            warnings += [KeyReport(KeyStatus.NO_EFFECT, key, reason) for key in keys if keys[key]]
    return with_features_off(config, config.plugins.disable)


def with_features_off(config: AgentConfig, features: Container[str]) -> AgentConfig:
    """Return `config` with the values that follow from disabling these features."""
    if "console" in features:
        config = replace(config, ui_config=replace(config.ui_config, enabled=False, dir=""))
    if "dns" in features:
        return replace(config, ports=replace(config.ports, dns=-1))
    return config
