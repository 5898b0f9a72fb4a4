"""The fields of mesh settings, in the order and spelling in which the API shows them.

Bodies are read, settings shown, filters checked and the API described by this one table. A field is
`Name:kind`, without a kind a text. `[kind]` is a list, `{kind}` a map, and a name with a capital is
another object of the table. `!` marks fields that a configuration entry shows even if they are not
set.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, TypeVar

T = TypeVar("T")

#: The settings of an entry or proxy, or of an object in them, in the spelling of the API.
EntryFields = Mapping[str, Any]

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

HeaderMatch Name! Present:bool Exact Prefix Suffix Regex Invert:bool
QueryMatch Name! Present:bool Exact Regex
HTTPMatch PathExact PathPrefix PathRegex Header:[HeaderMatch] QueryParam:[QueryMatch]
  Methods:[upper]
Match HTTP:HTTPMatch
Destination RequestTimeout:duration Service ServiceSubset Namespace PrefixRewrite NumRetries:uint
  RetryOnConnectFailure:bool RetryOnStatusCodes:[uint]
Route Match:Match Destination:Destination
Split Weight:share! Service ServiceSubset Namespace
Subset Filter OnlyPassing:bool
Redirect Service ServiceSubset Namespace Datacenter
Failover Service ServiceSubset Namespace Datacenters:[text]
TLS Enabled:bool!
IngressService Name! Hosts:[text]!
Listener Port:int! Protocol:protocol! Services:[IngressService]!
LinkedService Name CAFile CertFile KeyFile SNI

service-defaults Kind Name Protocol:lower! MeshGateway:MeshGateway! Expose:Expose! ExternalSNI
  Meta:{text}
proxy-defaults Kind Name Config:{any}! MeshGateway:MeshGateway! Expose:Expose! Meta:{text}
service-router Kind Name Routes:[Route]! Meta:{text}
service-splitter Kind Name Splits:[Split]! Meta:{text}
service-resolver Kind Name ConnectTimeout:duration DefaultSubset Subsets:{Subset}
  Redirect:Redirect Failover:{Failover} Meta:{text}
ingress-gateway Kind Name TLS:TLS! Listeners:[Listener]! Meta:{text}
terminating-gateway Kind Name Services:[LinkedService]! Meta:{text}
"""


class Setting(NamedTuple):
    """A field of an object. `many` is "[" for a list, "{" for a map, and "" for a single value."""

    name: str
    kind: str
    many: str
    is_always_shown: bool

    def as_type(
        self, of: Callable[[str], T], list_of: Callable[[T], T], map_of: Callable[[T], T]
    ) -> T:
        """Describe the field's type, from the description of its kind."""
        one = of(self.kind)
        return list_of(one) if self.many == "[" else map_of(one) if self.many else one


def _setting(written: str) -> Setting:
    name, _, kind = written.removesuffix("!").partition(":")
    many = kind[0] if kind[:1] in ("[", "{") else ""
    return Setting(name, kind.strip("[]{}") or "text", many, written.endswith("!"))


#: Objects and kinds of configuration entries -> their fields.
SETTINGS: Final[Mapping[str, tuple[Setting, ...]]] = {
    name: tuple(map(_setting, written))
    for name, *written in (
        line.split() for line in _TABLE.replace("\n  ", " ").splitlines() if line
    )
}


def folded(name: str) -> str:
    """Return the form in which names are compared: clients may write `mesh_gateway`."""
    return name.lower().replace("_", "")
