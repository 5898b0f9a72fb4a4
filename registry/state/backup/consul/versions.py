"""The versions of Consul for which a snapshot can be written, and the fields that they lack."""

import re
from typing import Final

from registry.values.text.quote import quote

Version = tuple[int, ...]

OLDEST: Final = (1, 7)
_NEVER: Final = (1000,)

#: Consul version -> the fields that it added, as `Owner.Field`. The owner is one of our record
#: types or an object of the mesh settings. Backports to older versions are ignored.
_ADDED: Final = {
    (1, 8): "AclAuthMethod.DisplayName",
    (1, 8, 1): "AclAuthMethod.TokenLocality",
    (1, 8, 4): """service-defaults.Meta proxy-defaults.Meta service-router.Meta
        service-splitter.Meta service-resolver.Meta ingress-gateway.Meta
        terminating-gateway.Meta""",
    (1, 9): "service-resolver.LoadBalancer",
    (1, 10): """Service.SocketPath CheckSpec.TLSServerName CheckSpec.H2PING Proxy.Mode
        Proxy.TransparentProxy Proxy.LocalServiceSocketPath service-defaults.Mode
        service-defaults.TransparentProxy service-defaults.UpstreamConfig proxy-defaults.Mode
        proxy-defaults.TransparentProxy""",
    (1, 11): """CheckSpec.H2PingUseTLS Destination.RequestHeaders Destination.ResponseHeaders
        Split.RequestHeaders Split.ResponseHeaders IngressService.RequestHeaders
        IngressService.ResponseHeaders IngressService.TLS Listener.TLS TLS.SDS""",
    (1, 11, 2): "TLS.TLSMinVersion TLS.TLSMaxVersion TLS.CipherSuites",
    (1, 11, 5): "CheckSpec.DisableRedirects",
    (1, 13): "CheckSpec.UDP service-defaults.Destination service-defaults.MaxInboundConnections",
    (1, 13, 2): """service-defaults.LocalConnectTimeoutMs service-defaults.LocalRequestTimeoutMs
        Outliers.EnforcingConsecutive5xx""",
    (1, 13, 3): """ingress-gateway.Defaults IngressService.MaxConnections
        IngressService.MaxPendingRequests IngressService.MaxConcurrentRequests""",
    (1, 14): """CheckSpec.OSService Failover.Targets Destination.RetryOn
        service-defaults.BalanceInboundConnections UpstreamSettings.BalanceOutboundConnections""",
    (1, 14, 2): "Destination.IdleTimeout",
    (1, 15): """service-defaults.EnvoyExtensions proxy-defaults.EnvoyExtensions
        proxy-defaults.AccessLogs IngressService.PassiveHealthCheck Limits.PassiveHealthCheck""",
    (1, 15, 1): "service-resolver.RequestTimeout",
    (1, 15, 3): "Outliers.MaxEjectionPercent Outliers.BaseEjectionTime",
    (1, 16): """service-defaults.MutualTLSMode proxy-defaults.MutualTLSMode Failover.Policy
        proxy-defaults.FailoverPolicy Extension.ConsulVersion Extension.EnvoyVersion""",
    (1, 16, 2): "CheckSpec.TCPUseTLS",
    (1, 17): """Node.Locality Service.Locality BindingRule.BindVars
        proxy-defaults.PrioritizeByLocality service-resolver.PrioritizeByLocality""",
    (1, 17, 3): "HTTPMatch.CaseInsensitive",
    (1, 19): "LinkedService.DisableAutoHostRewrite",
    (1, 21, 5): "service-defaults.MaxRequestHeadersKB",
    (1, 22): "Service.Ports",
    _NEVER: """CheckSpec.ExpectStatus CheckSpec.ExpectText Token.Name AclAuthMethod.TokenNameFormat
        Connect.SidecarService""",
}


def lacking_fields(version: Version) -> frozenset[str]:
    """Our fields that this version does not have, each as `Owner.Field`."""
    later = (names for added, names in _ADDED.items() if added > version)
    return frozenset(" ".join(later).split())


def parse_version(text: str) -> Version:
    """Read a version such as "1.8" or "v1.23.0-dev". Raises `ValueError`."""
    found = re.fullmatch(r"v?([0-9]{1,3}(\.[0-9]{1,3}){1,2})([-+:a-z].*)?", text)
    if found is None or (version := tuple(map(int, found[1].split(".")))) < OLDEST:
        raise ValueError(f'{quote(text[:64])} is not Consul 1.7 or later, such as "1.8.4"')
    return version
