"""The fields of configuration entries, in the notation of `registry.values.proxy_settings`."""

from typing import Final

from registry.values.proxy_settings import PROXY_SETTINGS, parse_settings

_TABLE: Final = """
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


#: The fields of each kind of configuration entry, and of each kind of nested object.
SETTINGS: Final = parse_settings(_TABLE, PROXY_SETTINGS)
