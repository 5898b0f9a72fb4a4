"""The TLS context for clients of other protocols, which plugins serve on the server port.

Unlike our agents, these clients do not say before the handshake which CA issued their certificate,
so one context trusts all CAs. That is safe because these clients are never treated as servers.
"""

import logging
import ssl

from registry.config.tls import accepting_context
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.state.authority import stored_authority
from registry.storage.store import Reader
from registry.values.sizes.bounded_dict import BoundedDict

logger = logging.getLogger("registry.agent")

_CONTEXTS_MAX = 16


class ForeignTls:
    """Creates TLS contexts for the protocols of plugins, and caches them until the next reload."""

    def __init__(self, reader: Reader, config: AgentConfig) -> None:
        self._reader = reader
        self.configure(config)

    def configure(self, config: AgentConfig) -> None:
        """Use the server's current certificate files for new connections."""
        self._config = config
        self._contexts: BoundedDict[str, ssl.SSLContext] = BoundedDict(_CONTEXTS_MAX)

    def context(self, authorities: str) -> ssl.SSLContext | None:
        """Return a context that trusts `authorities`, `ca_file` and the authority of
        `auto_encrypt`, or None after an error.
        """
        # Read each time, because a restored snapshot may bring another authority.
        if self._config.auto_encrypt.allow_tls and (own := stored_authority(self._reader)):
            authorities = own.certificate + authorities
        if (context := self._contexts.get(authorities)) is None:
            try:
                context = accepting_context(self._config, "internal_rpc", verifies=True)
                if authorities:
                    context.load_verify_locations(
                        cadata=authorities.encode("ascii", "ignore").decode()
                    )
            except (ConfigError, ssl.SSLError, TypeError, ValueError) as error:
                logger.error("callers of plugins cannot be verified: error=%s", error)
                return None
            self._contexts[authorities] = context
        return context
