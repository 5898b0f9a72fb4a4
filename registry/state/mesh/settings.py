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
HTTPMatch PathExact PathPrefix PathRegex CaseInsensitive:bool Header:[HeaderMatch]
  QueryParam:[QueryMatch] Methods:[upper]
Match HTTP:HTTPMatch
Headers Add:{text} Set:{text} Remove:[text]
Destination RequestTimeout:duration Service ServiceSubset Namespace PrefixRewrite NumRetries:uint
  RetryOnConnectFailure:bool RetryOnStatusCodes:[uint] RetryOn:[text] IdleTimeout:duration
  RequestHeaders:Headers ResponseHeaders:Headers
Route Match:Match Destination:Destination
Split Weight:share! Service ServiceSubset Namespace RequestHeaders:Headers ResponseHeaders:Headers

Subset Filter OnlyPassing:bool
Redirect Service ServiceSubset Namespace Datacenter
FailoverPolicy Mode Regions:[text]
Failover Service ServiceSubset Namespace Datacenters:[text] Targets:[Redirect] Policy:FailoverPolicy
Priority Mode
RingHash MinimumRingSize:int MaximumRingSize:int
LeastRequest ChoiceCount:uint
Cookie Session:bool TTL:nanoseconds Path
HashPolicy Field FieldValue CookieConfig:Cookie SourceIP:bool Terminal:bool
LoadBalancer Policy RingHashConfig:RingHash LeastRequestConfig:LeastRequest
  HashPolicies:[HashPolicy]

Outliers Interval:nanoseconds MaxFailures:uint EnforcingConsecutive5xx:limit
  MaxEjectionPercent:limit BaseEjectionTime:nanoseconds
Limits MaxConnections:limit MaxPendingRequests:limit MaxConcurrentRequests:limit
  PassiveHealthCheck:Outliers
UpstreamSettings Name EnvoyListenerJSON EnvoyClusterJSON Protocol ConnectTimeoutMs:int Limits:Limits
  PassiveHealthCheck:Outliers MeshGateway:MeshGateway BalanceOutboundConnections
Upstreams Overrides:[UpstreamSettings] Defaults:UpstreamSettings
Addresses Addresses:[text] Port:int
Extension Name Required:bool Arguments:{any} ConsulVersion EnvoyVersion
AccessLogs Enabled:bool DisableListenerLogs:bool Type Path JSONFormat TextFormat

SDS ClusterName CertResource
TLS Enabled:bool! SDS:SDS TLSMinVersion TLSMaxVersion CipherSuites:[text]
ServiceTLS SDS:SDS
IngressService Name! Hosts:[text]! TLS:ServiceTLS RequestHeaders:Headers ResponseHeaders:Headers
  MaxConnections:limit MaxPendingRequests:limit MaxConcurrentRequests:limit
  PassiveHealthCheck:Outliers
Listener Port:int! Protocol:protocol! Services:[IngressService]! TLS:TLS
LinkedService Name CAFile CertFile KeyFile SNI DisableAutoHostRewrite:bool

service-defaults Kind Name Protocol:lower! Mode TransparentProxy:TransparentProxy MutualTLSMode
  MeshGateway:MeshGateway! Expose:Expose! ExternalSNI UpstreamConfig:Upstreams Destination:Addresses
  MaxInboundConnections:int LocalConnectTimeoutMs:int LocalRequestTimeoutMs:int
  BalanceInboundConnections MaxRequestHeadersKB:limit EnvoyExtensions:[Extension] Meta:{text}
proxy-defaults Kind Name Config:{any}! Mode TransparentProxy:TransparentProxy MutualTLSMode
  MeshGateway:MeshGateway! Expose:Expose! AccessLogs:AccessLogs EnvoyExtensions:[Extension]
  FailoverPolicy:FailoverPolicy PrioritizeByLocality:Priority Meta:{text}
service-router Kind Name Routes:[Route]! Meta:{text}
service-splitter Kind Name Splits:[Split]! Meta:{text}
service-resolver Kind Name ConnectTimeout:duration RequestTimeout:duration DefaultSubset
  Subsets:{Subset} Redirect:Redirect Failover:{Failover} PrioritizeByLocality:Priority
  LoadBalancer:LoadBalancer Meta:{text}
ingress-gateway Kind Name TLS:TLS! Listeners:[Listener]! Defaults:Limits Meta:{text}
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
