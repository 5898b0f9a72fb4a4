"""Validates services that are mesh proxies or gateways. The error texts are part of the API.

`proxy` and `connect` are settings in the API's spelling.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from registry.characters import SPACES, as_text, fold
from registry.values.catalog import PORT_MAX
from registry.values.proxy_settings import Settings
from registry.values.text.quote import listed, quote

PROXY_KIND: Final = "connect-proxy"
GATEWAY_KINDS: Final = ("mesh-gateway", "terminating-gateway", "ingress-gateway")

_UPSTREAM_KINDS: Final = ("", "service", "prepared_query")
_EXPOSED_PROTOCOLS: Final = ("http", "http2")
_LOOPBACK: Final = "127.0.0.1"

#: Proxy settings that refer to a single destination service, and so are invalid for a gateway.
_OF_ONE_SERVICE: Final = (
    "DestinationServiceName",
    "DestinationServiceID",
    "LocalServiceAddress",
    "LocalServicePort",
    "Upstreams",
)


def mesh_error(
    kind: str, port: int, proxy: Settings | None, connect: Settings | None
) -> str | None:
    """All errors of a proxy or gateway as one text, formatted as in the API, or None.

    Other kinds of services have no rules here.
    """
    errors: list[str] = []
    if kind == PROXY_KIND:
        errors += _proxy_errors(port, proxy or {}, connect or {})
    elif kind in GATEWAY_KINDS:
        errors += _gateway_errors(kind, port, proxy or {}, connect or {})
    return listed(errors) if errors else None


def _proxy_errors(port: int, proxy: Settings, connect: Settings) -> Iterable[str]:
    name = as_text(proxy.get("DestinationServiceName", ""))
    if not name.strip(SPACES):
        yield "Proxy.DestinationServiceName must be non-empty for Connect proxy services"
    if name == "*":
        yield "Proxy.DestinationServiceName must not be a wildcard for Connect proxy services"
    if port == 0:
        yield "Port must be set for a Connect proxy"
    if connect.get("Native"):
        yield "A Proxy cannot also be Connect Native, only typical services"
    yield from _upstream_errors(proxy.get("Upstreams") or ())
    yield from _exposed_path_errors((proxy.get("Expose") or {}).get("Paths") or ())


def _upstream_errors(upstreams: Iterable[Settings]) -> Iterable[str]:
    """Yield an error for each upstream that is invalid or duplicates another upstream."""
    keys: set[tuple[Any, ...]] = set()
    addresses: set[str] = set()
    for upstream in upstreams:
        if error := _upstream_error(upstream):
            yield error
            continue
        names = ("DestinationType", "DestinationName", "DestinationNamespace", "Datacenter")
        key = tuple(upstream.get(name, "") for name in names)
        host = upstream.get("LocalBindAddress") or _LOOPBACK
        host = f"[{host}]" if ":" in host else host
        address = f"{host}:{upstream['LocalBindPort']}"
        if key in keys:
            rendered = "type={}, name={}, namespace={}, datacenter={}".format(*map(quote, key))
            yield f"upstreams cannot contain duplicates of [{rendered}]"
        elif address in addresses:
            yield (
                "upstreams cannot contain duplicates by local bind address and port; "
                f"{quote(address)} is specified twice"
            )
        keys.add(key)
        addresses.add(address)


def _upstream_error(upstream: Settings) -> str | None:
    kind = upstream.get("DestinationType", "")
    if kind not in _UPSTREAM_KINDS:
        return f"unknown upstream destination type: {quote(kind)}"
    if not upstream.get("DestinationName"):
        return "upstream destination name cannot be empty"
    if not upstream.get("LocalBindPort"):
        return "upstream local bind port cannot be zero"
    return None


def _exposed_path_errors(paths: Iterable[Settings]) -> Iterable[str]:
    seen: Counter[tuple[str, Any]] = Counter()
    for each in paths:
        path = each.get("Path", "")
        port = each.get("ListenerPort", 0)
        seen.update((("path", path), ("port", port)))
        rules = (
            (not path, "expose.paths: empty path exposed"),
            (seen["path", path] > 1, "expose.paths: duplicate paths exposed"),
            (seen["port", port] > 1, "expose.paths: duplicate listener ports exposed"),
            (not 0 < port <= PORT_MAX, f"expose.paths: invalid listener port: {port}"),
        )
        yield from (text for wrong, text in rules if wrong)
        protocol = fold(as_text(each.get("Protocol", "")))
        if protocol and protocol not in _EXPOSED_PROTOCOLS:
            shown = as_text(path)
            known = " ".join(_EXPOSED_PROTOCOLS)
            yield f"protocol '{protocol}' not supported for path: {shown}, must be in: [{known}]"


def _gateway_errors(kind: str, port: int, proxy: Settings, connect: Settings) -> Iterable[str]:
    if port == 0 and kind != "ingress-gateway":
        yield f"Port must be non-zero for a {kind}"
    if connect.get("SidecarService") is not None:
        yield f"A {kind} cannot have a sidecar service defined"
    for name in filter(proxy.get, _OF_ONE_SERVICE):
        yield f"The Proxy.{name} configuration is invalid for a {kind}"
