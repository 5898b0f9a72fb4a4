"""Validates the join addresses that name a discovery provider."""

from collections.abc import Callable

from registry.config.error_collector import InvalidKey
from registry.config.values import AgentConfig
from registry.errors import PluginError
from registry.hooks import DiscoveryFailed
from registry.plugins import Plugins
from registry.plugins.join_providers import provider_named
from registry.values.text.discovery import is_discovery, parse_discovery

JOIN_KEYS = ("retry_join", "retry_join_wan", "start_join", "start_join_wan")


def discovery_warnings(
    config: AgentConfig, plugins: Plugins, refuse: Callable[[InvalidKey], None]
) -> list[str]:
    """Return the providers' warnings, and call `refuse` for each unusable join address."""
    warnings = []
    for key in JOIN_KEYS:
        for text in filter(is_discovery, getattr(config, key)):
            subject = f"{key}: cloud auto-join"
            try:
                name, arguments = parse_discovery(text)
                subject = f"{key}: provider {name}"
                provider = provider_named(name, plugins.discovery_providers())
                warnings += [f"{subject}: {line}" for line in provider.validate(arguments)]
            except (ValueError, DiscoveryFailed, PluginError) as error:
                refuse(InvalidKey(key, f"{subject}: {error}"))
    return warnings
