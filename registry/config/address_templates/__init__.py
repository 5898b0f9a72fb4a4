"""Address templates in the configuration, such as `{{ GetPrivateIP }}`.

    {{ GetAllInterfaces | include "network" "10.0.0.0/8" | exclude "name" "br-" | attr "address" }}

The language is that of Go's templates (`language.py`) with the functions of go-sockaddr
(`functions.py`). A template must choose the address that Consul chooses, so the results follow that
library also where it contradicts its manual. `definitions.md` lists these cases.

All functions work on a list of `Interface`; only `host_interfaces` reads the machine.
"""

from collections.abc import Iterable

from registry.config.address_templates.interfaces import (
    HostInterfaces,
    Interface,
    host_interfaces,
    private_ipv4,
    public_ipv6,
)
from registry.values.text.discovery import is_discovery

__all__ = [
    "HostInterfaces",
    "Interface",
    "expand",
    "host_interfaces",
    "is_template",
    "private_ipv4",
    "public_ipv6",
]


def is_template(text: str) -> bool:
    """Whether `text` needs `expand`. The query of a discovery provider is never a template."""
    return "{{" in text and not is_discovery(text)


def expand(text: str, interfaces: Iterable[Interface]) -> str:
    """Return `text` with its templates expanded. Raises `ValueError` if a template is invalid."""
    if not is_template(text):
        return text
    from registry.config.address_templates.language import render  # imported here: slow

    try:
        return render(text, list(interfaces))
    except ValueError as error:
        raise ValueError(f"template {' '.join(text.split())}: {error}") from None
