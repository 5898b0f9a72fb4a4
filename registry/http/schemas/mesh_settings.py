"""Shows the service mesh settings of a service.

Settings are stored under the API's names, however the client spelled them. Some unset settings are
shown, depending on the endpoint.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final

from registry.values.proxy_settings import PROXY_SETTINGS

#: Mesh settings of a service in an API object, with their fields for `?filter=`.
ProxySettings = Annotated[dict[str, Any], PROXY_SETTINGS["Proxy"]]
ConnectSettings = Annotated[dict[str, Any], PROXY_SETTINGS["Connect"]]


def _table(kind: str, **unset: Any) -> dict[str, Any]:
    """Map each field of a settings object to the value to show if it is unset (None: omit it)."""
    return {field.name: unset.get(field.name) for field in PROXY_SETTINGS[kind]}


#: For a field that is shown as null if it is not set.
_NULL: Final = object()

_PROXY = _table("Proxy")
_EXPOSE = _table("Expose")
_PATH = _table("ExposedPath")
_PATH_OF_AGENT: Final = _table("ExposedPath", ParsedFromCheck=False)
_UPSTREAM: Final = _table(
    "Upstream",
    DestinationType="",
    DestinationName="",
    Datacenter="",
    LocalBindPort=0,
    Config=_NULL,
    MeshGateway={},
)
_UPSTREAM_OF_AGENT: Final = _table("Upstream", DestinationName="", MeshGateway={})


def proxy_object(proxy: Mapping[str, Any] | None, *, local: bool = False) -> dict[str, Any]:
    """Return the mesh settings of a service. `MeshGateway` and `Expose` are always shown.

    `local`: use the format of the agent endpoints, which differs in the unset fields it omits.
    """
    if not proxy:
        return {"MeshGateway": {}, "Expose": {}}
    rendered = _filled(proxy, _PROXY)
    if upstreams := rendered.get("Upstreams"):
        table = _UPSTREAM_OF_AGENT if local else _UPSTREAM
        rendered["Upstreams"] = [_filled(each, table) for each in upstreams]
    rendered["MeshGateway"] = proxy.get("MeshGateway") or {}
    rendered["Expose"] = expose = _filled(proxy.get("Expose") or {}, _EXPOSE)
    if paths := expose.get("Paths"):
        table = _PATH_OF_AGENT if local else _PATH
        expose["Paths"] = [_filled(each, table) for each in paths]
    return rendered


def _filled(given: Mapping[str, Any], table: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of `given` that `table` lists, with the table's defaults for unset ones."""
    return {
        name: None if value is _NULL else value
        for name, unset in table.items()
        if (value := given.get(name) or unset) is not None
    }
