"""A service registry and config server: Consul's API on a small core that plugins extend.

Start with `registry.hooks` (the extension points), `registry.agent.build` (how a node is assembled)
and `registry.state` (the replicated data). This module imports nothing, so that the command line
starts fast.
"""

__version__ = "0.9.0"

#: The Consul version whose API this program implements. Clients parse it from `build` tags.
COMPATIBLE_VERSION = "1.8.4"

#: Names this program wherever Consul names the commit that it was built from.
REVISION = f"registry-{__version__}"
