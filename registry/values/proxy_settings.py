"""The fields of a service's `Proxy` and `Connect`, in the order and spelling of the API.

This one table is used to parse bodies, show settings, check filters and describe the API. A field
is written `Name:kind`, and is a string if it has no kind. `[kind]` is a list, `{kind}` a map, and a
name with a capital is an object from an earlier line. `!` marks fields that are shown even if they
are not set.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

#: The fields of a mesh setting such as `Proxy`, keyed by their names in the API.
Settings = Mapping[str, Any]

_TABLE: Final = """
MeshGateway Mode
ExposedPath ListenerPort:int Path LocalPathPort:int Protocol ParsedFromCheck:bool
Expose Checks:bool Paths:[ExposedPath]
TransparentProxy OutboundListenerPort:int DialedDirectly:bool
Upstream DestinationType DestinationNamespace DestinationName Datacenter LocalBindAddress
  LocalBindPort:int Config:{any} MeshGateway:MeshGateway
Proxy DestinationServiceName DestinationServiceID LocalServiceAddress LocalServicePort:int
  LocalServiceSocketPath Mode TransparentProxy:TransparentProxy Config:{any} Upstreams:[Upstream]
  MeshGateway:MeshGateway Expose:Expose
Connect Native:bool SidecarService:any
"""


class Setting(NamedTuple):
    """A field of an object. `many` is "[" for a list, "{" for a map, and "" for a single value."""

    name: str
    kind: str
    many: str
    is_always_rendered: bool
    fields: tuple[Setting, ...]  # the nested fields, if the kind is an object

    def as_type[T](
        self, of: Callable[[str], T], list_of: Callable[[T], T], map_of: Callable[[T], T]
    ) -> T:
        """Build the field's type: apply `of` to its kind, then `list_of` or `map_of` if needed."""
        one = of(self.kind)
        return list_of(one) if self.many == "[" else map_of(one) if self.many else one


#: Maps the name of an object, such as "Upstream", to its fields.
SettingsTable = Mapping[str, tuple[Setting, ...]]


def parse_settings(text: str, known: SettingsTable) -> SettingsTable:
    """Parse a table in the notation of `_TABLE`, and return it merged with the table `known`."""
    table = dict(known)
    for name, *written in map(str.split, filter(None, text.replace("\n  ", " ").splitlines())):
        table[name] = tuple(_setting(each, table) for each in written)
    return table


def _setting(written: str, table: SettingsTable) -> Setting:
    name, _, kind = written.removesuffix("!").partition(":")
    many = kind[0] if kind[:1] in ("[", "{") else ""
    kind = kind.strip("[]{}") or "text"
    return Setting(
        name, kind, many, written.endswith("!"), table[kind] if kind[0].isupper() else ()
    )


PROXY_SETTINGS: Final = parse_settings(_TABLE, {})


def folded(name: str) -> str:
    """Normalize a name for comparison, so that `mesh_gateway` matches `MeshGateway`."""
    return name.lower().replace("_", "")
