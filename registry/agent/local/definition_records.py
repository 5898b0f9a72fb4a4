"""Turns definitions into records: fills in defaults, validates checks and creates runners."""

import ipaddress
import logging
from collections.abc import Callable
from typing import Any, cast

from msgspec.structs import replace

from registry.agent.records import FROM_FILE, LocalCheck
from registry.config.check_types import check_key
from registry.config.definition_rules import (
    DefinitionRefused,
    check_error,
    remote_scripts_error,
    validate_script_permission,
    with_minimums,
)
from registry.config.values import AgentConfig
from registry.errors import Rejected
from registry.hooks import CheckRunner, CheckType, SourcedService
from registry.plugins.isolation import IsolatedCheckType
from registry.values.catalog import ServiceAddress, usual_port
from registry.values.definitions import CheckDefinition, ServiceDefinition, unpack_settings
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")

#: Returns the check type that is registered under a key, or None.
FindCheckType = Callable[[str], CheckType | None]


def complete_service(definition: ServiceDefinition) -> ServiceDefinition:
    """Return the service with its id and tagged addresses. Its checks are separate records."""
    return replace(
        definition,
        id=definition.id or definition.name,
        port=usual_port(definition.ports, definition.port),
        tagged_addresses=_tagged_addresses(definition),
        checks=(),
        proxy=_proxy(definition.proxy),
        connect=_without_sidecar(definition.connect),
    )


def _without_sidecar(connect: dict[str, Any] | None) -> dict[str, Any] | None:
    """Keep the sidecar's definition out of the catalog: it can contain a token."""
    return connect and {name: value for name, value in connect.items() if name != "SidecarService"}


def _proxy(proxy: dict[str, Any] | None) -> dict[str, Any] | None:
    """Return the proxy settings, with "service" as the default `DestinationType` of upstreams."""
    if proxy is None or not proxy.get("Upstreams"):
        return proxy
    return {
        **proxy,
        "Upstreams": [
            {**each, "DestinationType": each.get("DestinationType") or "service"}
            for each in proxy["Upstreams"]
        ],
    }


def _tagged_addresses(definition: ServiceDefinition) -> dict[str, ServiceAddress]:
    """Return the tagged addresses, with the service's address as the default for its IP family."""
    if not definition.address:
        return definition.tagged_addresses
    try:
        family = ipaddress.ip_address(definition.address).version
    except ValueError:
        return definition.tagged_addresses
    own = ServiceAddress(definition.address, usual_port(definition.ports, definition.port))
    return {f"lan_ipv{family}": own, f"wan_ipv{family}": own, **definition.tagged_addresses}


def service_checks(definition: ServiceDefinition) -> list[CheckDefinition]:
    """Return the service's checks; missing ids become `service:ID` or `service:ID:N`."""
    service_id = definition.id or definition.name
    several = len(definition.checks) > 1
    return [
        replace(
            check,
            id=check.id or f"service:{service_id}" + (f":{number}" if several else ""),
            name=check.name or f"Service '{definition.name}' check",
            service_id=service_id,
            token=check.token or definition.token,
        )
        for number, check in enumerate(definition.checks, 1)
    ]


def listed_check(service: SourcedService, service_id: str) -> CheckDefinition | None:
    """Return the check that a service source wants the agent to run, or None."""
    if (check := service.check) is None:
        return None
    definition = CheckDefinition(
        http=check.http,
        method=check.method,
        expect_status=tuple(check.expect_status),
        tcp=check.tcp,
        grpc=check.grpc,
        grpc_use_tls=check.grpc_use_tls,
        tls_skip_verify=check.tls_skip_verify,
        ttl_ns=round(check.ttl_s * SECOND),
        interval_ns=0 if check.ttl_s else round(check.interval_s * SECOND),
        timeout_ns=round(check.timeout_s * SECOND),
        status=check.status,
    )
    owner = ServiceDefinition(id=service_id, name=service.name, checks=(definition,))
    return service_checks(owner)[0]


def complete_check(definition: CheckDefinition, config: AgentConfig) -> CheckDefinition:
    """Fill in the check's id, and raise durations that are too short to their minimum."""
    with_id = definition if definition.id else replace(definition, id=definition.name)
    complete, warnings = with_minimums(with_id, config)
    for warning in warnings:
        logger.warning("%s", warning)
    return complete


def cannot_run_text(error: Exception) -> str:
    return f"This agent cannot run the check, so it counts as critical: {error}"


def critical_placeholder(check: CheckDefinition, error: Exception) -> CheckDefinition:
    """Return an always critical check to replace a `check` that cannot run. Its notes say why.

    With no check at all, the service would count as healthy. The replacement never deregisters the
    service.
    """
    return CheckDefinition(
        id=check.id,
        name=check.name,
        notes=cannot_run_text(error),
        service_id=check.service_id,
        token=check.token,
    )


async def plugin_runner(
    definition: CheckDefinition, source: str, config: AgentConfig, find_type: FindCheckType
) -> CheckRunner | None:
    """Let a plugin create the runner of a check. Returns None for built-in types.

    Raises like `prepare_check`.
    """
    kind = find_type(check_key(definition))
    if not isinstance(kind, IsolatedCheckType):
        return None
    _validate_check(definition, source, config, find_type)
    try:
        return await kind.create_soon(
            unpack_settings(kind.key, definition.plugin_settings), definition
        )
    except ValueError as error:
        raise _invalid(error) from error


def prepare_check(
    definition: CheckDefinition,
    source: str,
    config: AgentConfig,
    find_type: FindCheckType,
    runner: CheckRunner | None = None,
) -> LocalCheck:
    """Validate a completed check definition, and return a `LocalCheck` that is ready to install.

    Creates the runner unless one is given. A plugin may block while it creates a runner, so callers
    on the event loop pass the result of `plugin_runner`. Raises `Rejected` or `DefinitionRefused`.
    """
    _validate_check(definition, source, config, find_type)
    key = check_key(definition)
    kind = find_type(key)
    if kind is None:
        raise DefinitionRefused(f'check {definition.id}: there is no check type "{key}"')
    try:
        made = runner or kind.create(unpack_settings(key, definition.plugin_settings), definition)
    except ValueError as error:
        raise _invalid(error) from error
    # A plugin's `TargetRunner` is wrapped in a `CheckRunner`.
    return LocalCheck(definition, kind.type_name, source, cast("CheckRunner", made))


def stored_readings(check: CheckDefinition) -> list[CheckDefinition]:
    """Return the definitions that a check from the disk may stand for, the most likely first."""
    # Version 0.9.0 stored `"dns": {"dns": "a"}` like `"dns": "a"`, so try the object too.
    if check.plugin_settings.keys() == {check.plugin_type}:
        return [check, replace(check, plugin_settings={check.plugin_type: check.plugin_settings})]
    return [check]


def counts_as_script(definition: CheckDefinition, find_type: FindCheckType) -> bool:
    """Whether the rules for scripts apply to this check, if it does not come from a file."""
    kind = find_type(check_key(definition))
    return bool(definition.args) or (isinstance(kind, IsolatedCheckType) and kind.counts_as_script)


def has_plugin_type(definition: CheckDefinition, find_type: FindCheckType) -> bool:
    """Whether a plugin's code creates the runner of this check."""
    return isinstance(find_type(check_key(definition)), IsolatedCheckType)


def _validate_check(
    definition: CheckDefinition, source: str, config: AgentConfig, find_type: FindCheckType
) -> None:
    if not definition.id:
        raise Rejected("CheckID missing")
    validate_script_rules(definition, source, config, find_type)
    if reason := check_error(definition):
        raise _invalid(reason)


def validate_script_rules(
    definition: CheckDefinition, source: str, config: AgentConfig, find_type: FindCheckType
) -> None:
    """Raise `DefinitionRefused` if the check counts as a script that `source` may not define."""
    validate_script_permission(definition, "file" if source == FROM_FILE else "http", config)
    is_script = source != FROM_FILE and counts_as_script(definition, find_type)
    if is_script and (reason := remote_scripts_error(config)):
        raise DefinitionRefused(
            f'A check of the type "{definition.plugin_type}" counts as a script, unless it comes'
            f" from a file or its plugin declares allows_any_caller. {reason}",
            status=500,
        )


def _invalid(reason: object) -> DefinitionRefused:
    return DefinitionRefused(f"Check is not valid: {reason}")
