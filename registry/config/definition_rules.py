"""Validates definitions of services and checks, both from files and from HTTP.

The error texts are those of the API.
`DefinitionRefused.status` is the HTTP status for an error; for files, the file and key precede the
text.
"""

import ipaddress
import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from registry.config.check_types import schedules
from registry.config.validation_report import KeyReport, KeyStatus
from registry.config.values import AgentConfig
from registry.enums import KnownStatus
from registry.errors import ConfigError, TooLarge
from registry.redaction import redact_urls
from registry.values.catalog import (
    PORT_MAX,
    CheckSpec,
    ServiceAddress,
    metadata_error,
    ports_error,
    shares_error,
    weights_error,
)
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.proxy_rules import mesh_error
from registry.values.sizes import limits
from registry.values.text.durations import SECOND, format_duration

DNS_LABEL_LENGTH_MAX = 63
_DNS_NAME_BYTES_MAX = 253 - len(".service.consul")
CHECK_INTERVAL_NS_MIN = SECOND
EXPECTED_TEXT_LENGTH_MAX = 1024


#: Most characters of an address or a name that a warning about the address repeats.
_SHOWN_MAX = 100

STATUSES: tuple[KnownStatus, ...] = ("passing", "warning", "critical")

#: A host and a port, or a URL. An IPv6 address has a port only after its closing bracket.
_PORT_OR_URL = re.compile(r"(\[[^\]]*\]|[^:/]*):\d+(/|$)|(?!unix:)[A-Za-z][\w+.-]*://")
_DNS_LABEL = re.compile(r"[A-Za-z0-9-]+")


class DefinitionRefused(ConfigError):
    """A well-formed definition has invalid values; `status` is the HTTP status to return.

    `reason` is the API's text, which is Consul's. `remedy` says what to write in a file instead.
    """

    def __init__(self, reason: str, remedy: str = "", *, status: int = 400) -> None:
        super().__init__(reason)
        self.remedy = remedy
        self.status = status

    @property
    def reason_for_files(self) -> str:
        """The reason, followed by what to write in a file instead."""
        return f"{self.reason}; {self.remedy}" if self.remedy else self.reason


class ScriptRefused(DefinitionRefused):
    """A file has a script check, but script checks are off."""


def validate_service(service: ServiceDefinition) -> None:
    """Raise `DefinitionRefused` for the first error, in the order of the API."""
    _validate_sizes(service)
    if not service.name:
        raise DefinitionRefused("Missing service name", 'add "name"')
    if service.address and _is_unspecified(service.address):
        raise DefinitionRefused(
            "Invalid service address", "write the address that callers connect to, or leave it out"
        )
    if service.port > PORT_MAX:
        raise DefinitionRefused(f"Port cannot be greater than {PORT_MAX}")
    if reason := weights_error(service.weights):
        raise DefinitionRefused(f"Invalid Weights: {reason}")
    if reason := metadata_error(service.meta) or shares_error(service.meta):
        raise DefinitionRefused(f"Invalid Service Meta: {reason}")
    kind = service.kind
    if kind and (reason := mesh_error(kind, service.port, service.proxy, service.connect)):
        raise DefinitionRefused(reason)
    if reason := ports_error(service.ports, service.port):
        raise DefinitionRefused(reason)
    for check in service.checks:
        _validate_options(check)
    if any(check.status and check.status not in STATUSES for check in service.checks):
        raise DefinitionRefused("Status for checks must 'passing', 'warning', 'critical'")
    if reason := _tagged_addresses_error(service.tagged_addresses):
        raise DefinitionRefused(reason, status=500)


def validate_check(check: CheckDefinition) -> None:
    """Raise `DefinitionRefused` if a check of `/v1/agent/check/register` is invalid."""
    _validate_sizes(check)
    if not check.name:
        raise DefinitionRefused("Missing check name", 'add "name"')
    if check.status and check.status not in STATUSES:
        raise DefinitionRefused("Bad check status", 'write "passing", "warning" or "critical"')
    _validate_options(check)


def _validate_options(check: CheckDefinition) -> None:
    reason, remedy = _options_error(check)
    if reason:
        raise DefinitionRefused(f"Invalid check: {reason}", remedy)


def _validate_sizes(definition: ServiceDefinition | CheckDefinition) -> None:
    try:
        limits.DEFINITION.validate(limits.validate_sizes(definition))
        if isinstance(definition, ServiceDefinition):
            limits.validate_copied_tags(definition.tags, len(definition.checks))
    except TooLarge as error:
        raise DefinitionRefused(str(error), status=413) from None


def check_error(check: CheckDefinition) -> str:
    """Return an error text if the check's interval, TTL or options do not fit its type, else ""."""
    return _options_error(check)[0]


def _options_error(check: CheckDefinition) -> tuple[str, str]:
    """Return the text of `check_error`, and what to write in a file instead."""
    needs = schedules(check)
    runs = "interval" in needs
    is_alias = "none" in needs
    if check.interval_ns > 0 and check.ttl_ns > 0:
        remedy = 'keep "ttl" if the program reports by itself, and otherwise "interval"'
        return "Interval and TTL cannot both be specified", remedy
    if runs and check.interval_ns <= 0:
        return "Interval must be > 0 for Script, HTTP, or TCP checks", 'add "interval": "10s"'
    if runs and is_alias:
        return "Interval cannot be set for Alias checks", ""
    if is_alias and check.ttl_ns > 0:
        return "TTL must be not be set for Alias checks", ""
    if not runs and not is_alias and check.ttl_ns <= 0:
        remedy = 'say what to check, with "http", "tcp", "grpc", "args" or "ttl"'
        return "TTL must be > 0 for TTL checks", remedy
    if check.output_max_size < 0:
        return "MaxOutputMaxSize must be positive", ""
    return expectation_error(check), ""


def expectation_error(check: CheckDefinition | CheckSpec) -> str:
    """Return why the status or the text that a check expects is invalid, or ""."""
    if (check.expect_status or check.expect_text) and not check.http:
        return "ExpectStatus and ExpectText are only for HTTP checks"
    if not all(200 <= each <= 599 for each in check.expect_status):
        return "ExpectStatus must list codes from 200 to 599"
    if len(check.expect_text) > EXPECTED_TEXT_LENGTH_MAX:
        return f"ExpectText is too long (limit: {EXPECTED_TEXT_LENGTH_MAX} characters)"
    if check.expect_text and check.method.upper() == "HEAD":
        return "ExpectText needs a body, and the method HEAD gets none"
    return ""


def validate_script_permission(check: CheckDefinition, source: str, config: AgentConfig) -> None:
    """Raise `DefinitionRefused` if the check runs a program and `config` forbids that.

    `source` is "file" or "http".
    """
    if not check.args:
        return
    if source != "file":
        if reason := remote_scripts_error(config):
            raise DefinitionRefused(reason, status=500)
    elif not (config.enable_script_checks or config.enable_local_script_checks):
        raise ScriptRefused(
            "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or"
            " 'enable_local_script_checks' to true",
            status=500,
        )


def remote_scripts_error(config: AgentConfig) -> str:
    """Return why this agent accepts no script that does not come from a file, or ""."""
    if not config.enable_script_checks:
        return (
            "Scripts are disabled on this agent from remote calls; to enable, configure"
            " 'enable_script_checks' to true"
        )
    if not config.restricts_writers:
        return (
            "Scripts are disabled on this agent from remote calls, because every client in the"
            " network could run programs; set http_config.allow_write_http_from, or enable ACLs"
            " with neither default_policy nor down_policy allow"
        )
    return ""


def with_minimums(
    check: CheckDefinition, config: AgentConfig, name: str = ""
) -> tuple[CheckDefinition, list[str]]:
    """Return `check` with too small times raised to the minimum, and a warning for each.

    `name` identifies the check in the warnings; by default its id or name.
    """
    warnings = []
    for key, given, least in (
        ("interval", check.interval_ns, CHECK_INTERVAL_NS_MIN),
        (
            "deregister_critical_service_after",
            check.deregister_critical_service_after_ns,
            config.check_deregister_interval_min_ns,
        ),
    ):
        if 0 < given < least:
            name = name or f"check {check.id or check.name!r}"
            raised: dict[str, Any] = {f"{key}_ns": least}
            check = msgspec.structs.replace(check, **raised)
            before = format_duration(given)
            after = format_duration(least)
            warnings.append(f"{name}: {key} {before} is raised to the minimum of {after}")
    return check, warnings


def service_warnings(service: ServiceDefinition) -> list[str | KeyReport]:
    warnings: list[str | KeyReport] = [*dns_warnings("service name", service.name)]
    if "." in service.name and fits_dns(service.name):
        tag, _, other = service.name.rpartition(".")
        warnings.append(
            f"service name {service.name!r} may not be found in DNS: a service {other!r} with the "
            f"tag {tag!r} would have the same name, and take precedence"
        )
    warnings += address_warnings(service.name, service.address)
    if "SidecarService" in (service.connect or ()):
        what = f"connect.sidecar_service of service {service.name!r}"
        reason = "no sidecar is registered, because there is no service mesh"
        warnings.append(KeyReport(KeyStatus.NO_EFFECT, what, reason))
    return warnings


def address_warnings(service_name: str, address: str) -> list[str]:
    """Return a warning if a service's address has a port or is a URL. DNS would answer it as is."""
    if not _PORT_OR_URL.match(address):
        return []
    shown = redact_urls(address)[:_SHOWN_MAX]
    return [
        f"address {shown!r} of service {service_name[:_SHOWN_MAX]!r} cannot be used in DNS: "
        'write only a host name or an IP, and put the port in "port"'
    ]


def dns_warnings(what: str, *names: str) -> Iterator[str]:
    """Yield a warning for each name that DNS, or some resolvers, cannot find."""
    for name in names:
        if not fits_dns(name):
            reason = f"it is too long, or a part does not have 1 to {DNS_LABEL_LENGTH_MAX} bytes"
            yield f"{what} {name!r} cannot be found in DNS: {reason}"
        elif _DNS_LABEL.fullmatch(name.replace(".", "")) is None:
            reason = "some resolvers refuse characters other than letters, digits and dashes"
            yield f"{what} {name!r} may not be found in DNS: {reason}"


def fits_dns(name: str) -> bool:
    """Whether the name is within the length limits of DNS."""
    raw = name.encode("utf-8", "replace")
    sizes = map(len, raw.split(b"."))
    return len(raw) <= _DNS_NAME_BYTES_MAX and all(
        0 < each <= DNS_LABEL_LENGTH_MAX for each in sizes
    )


def _is_unspecified(address: str) -> bool:
    """Return True for 0.0.0.0 and :: in any spelling, False for other addresses and host names."""
    try:
        return ipaddress.ip_address(address.strip("[]")).is_unspecified
    except ValueError:
        return False


def _tagged_addresses_error(addresses: Mapping[str, ServiceAddress]) -> str:
    # Consul agents never validated "wan_ipv6", and existing services may depend on that.
    for name in ("lan_ipv4", "wan_ipv4", "lan_ipv6"):
        family = name[-4:]
        if name in addresses and _family(addresses[name].address) != family:
            return f'Service tagged address "{name}" must be a valid {family} address'
    return ""


def _family(address: str) -> str:
    try:
        return f"ipv{ipaddress.ip_address(address).version}"
    except ValueError:
        return ""
