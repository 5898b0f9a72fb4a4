"""Converts definitions of services and checks to request bodies of the HTTP API.

The service transforms of plugins receive and return such bodies.
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from msgspec import Struct
from msgspec.structs import asdict, replace

from registry.config.check_types import syntax_of
from registry.config.definition_reader import read_service
from registry.config.definition_rules import validate_service
from registry.errors import ConfigError, Rejected
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.text.api_names import api_name

if TYPE_CHECKING:
    from registry.hooks import CheckType

if TYPE_CHECKING:
    from registry.plugins.isolation import IsolatedTransform

_DEFAULTS = CheckDefinition()


def service_body(
    service: ServiceDefinition, check_types: Iterable[CheckType] = ()
) -> dict[str, Any]:
    """Return the request body for this service; fields with default values are omitted."""
    names = [name for name in service.__struct_fields__ if name not in ("token", "checks")]
    body = {api_name(name): _as_json(getattr(service, name)) for name in names}
    body["Checks"] = [check_body(check, check_types) for check in service.checks]
    return {name: value for name, value in body.items() if value}


def _as_json(value: Any) -> Any:
    if isinstance(value, Struct):
        return {api_name(name): item for name, item in asdict(value).items()}
    if isinstance(value, dict):
        return {name: _as_json(item) for name, item in value.items()}
    return [_as_json(item) for item in value] if isinstance(value, tuple) else value


def check_body(check: CheckDefinition, check_types: Iterable[CheckType] = ()) -> dict[str, Any]:
    """Return the request body for this check; durations are text with a unit."""
    body: dict[str, Any] = {}
    for field in check.__struct_fields__:
        value = getattr(check, field)
        if value == getattr(_DEFAULTS, field) or field.startswith("plugin_"):
            continue
        name = "CheckID" if field == "id" else api_name(field)
        body[name] = f"{value}ns" if field.endswith("_ns") else value
    key = check.plugin_type
    settings = check.plugin_settings
    declares = not key or any(kind.key == key and syntax_of(kind).fields for kind in check_types)
    # Add the settings of a plugin's check type. Declared fields and a plain `{key: value}` go at
    # the top level; any other object goes back under the type's key.
    return body | (settings if declares or settings.keys() == {key} else {key: settings})


def transformed_now(
    transforms: Iterable[IsolatedTransform],
    service: ServiceDefinition,
    source: str,
    check_types: Sequence[CheckType],
) -> ServiceDefinition:
    """Return the service after all transforms; one that fails is skipped.

    Blocks; for use outside the event loop.
    """
    for each in transforms:
        changed = each.now(service_body(service, check_types), source)
        service = _read(each, service, changed, check_types) or service
    return service


async def transformed(
    transforms: Iterable[IsolatedTransform],
    service: ServiceDefinition,
    source: str,
    check_types: Sequence[CheckType],
    *,
    skips_failed: bool = True,
) -> ServiceDefinition:
    """Like `transformed_now`, for use on the event loop.

    Without `skips_failed`, it raises `Rejected` if a transform fails.
    """
    for each in transforms:
        changed = await each.soon(service_body(service, check_types), source)
        result = _read(each, service, changed, check_types)
        if result is None and not skips_failed:
            raise Rejected(f"the transform {each.name} has failed; the agent's log says why")
        service = result or service
    return service


def _read(
    transform: IsolatedTransform,
    before: ServiceDefinition,
    changed: dict[str, Any] | None,
    check_types: Sequence[CheckType],
) -> ServiceDefinition | None:
    """Return the service that a transform has returned, or None if the transform has failed."""
    if changed is None:
        return None
    if changed == service_body(before, check_types):
        return before  # unchanged: keep the original, which has fields that a body lacks
    try:
        service = read_service(changed, source="http", check_types=check_types)
        validate_service(service)
    except ConfigError as error:
        transform.refuse(error)
        return None
    return replace(service, token=before.token)
