"""Asks a discovery provider for the addresses to join."""

import logging
from collections.abc import Sequence

from registry.errors import RegistryError, Unavailable
from registry.hooks import DiscoveryFailed, DiscoveryProvider
from registry.plugins.join_providers import provider_named
from registry.values.text.discovery import parse_discovery

logger = logging.getLogger("registry.agent")


async def discover(text: str, providers: Sequence[DiscoveryProvider]) -> list[str]:
    """Return the addresses for `provider=…`, at least one. Raises `Unavailable` with the remedy."""
    name = ""
    try:
        name, arguments = parse_discovery(text)
        found = list(dict.fromkeys(await provider_named(name, providers).discover(arguments)))
        if not found:
            raise DiscoveryFailed("nothing matches yet; if that persists, check the arguments")
    except (ValueError, DiscoveryFailed, RegistryError) as error:
        raise Unavailable(f"provider {name} found no address: {error}") from None
    logger.info("Discovered servers: provider=%s servers=%s", name, ",".join(found))
    return found
