"""Whether an agent serves the web UI, and at which address."""

from registry.config.values import AgentConfig

#: Browsers cannot open a wildcard address, so URLs use the matching loopback address.
_ON_THIS_HOST = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def serves_ui(config: AgentConfig) -> bool:
    return config.ui_config.enabled or bool(config.ui_config.dir)


def ui_path(config: AgentConfig) -> str:
    """Return `ui_config.content_path` with a slash at both ends."""
    parts = [part for part in config.ui_config.content_path.split("/") if part]
    return f"/{'/'.join(parts or ['ui'])}/"


def ui_address(config: AgentConfig) -> str:
    """Return the URL of the web UI for a browser on this machine, or "" without an HTTP API.

    Browsers cannot open Unix sockets. If the API listens only on such sockets, the result is a text
    such as "/ui/ on unix:///run/registry.sock".
    """
    sockets = []
    for scheme in ("http", "https"):
        for listener in config.listen_addresses(scheme):
            if listener.startswith("unix://"):
                sockets.append(f"{ui_path(config)} on {listener}")
                continue
            address = listener.strip("[]")
            address = _ON_THIS_HOST.get(address, address)
            host = f"[{address}]" if ":" in address else address
            return f"{scheme}://{host}:{getattr(config.ports, scheme)}{ui_path(config)}"
    return sockets[0] if sockets else ""
