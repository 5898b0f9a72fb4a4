"""JSON schemas of service and check definitions, made from the tables that read the bodies."""

from typing import Any

from registry.agent.checks.builtin import CHECK_TYPES
from registry.config.definition_reader import check_kind, service_kind
from registry.config.dialects import DEFINITION_BODY


def service_schema() -> dict[str, Any]:
    return DEFINITION_BODY.schema(service_kind("http", CHECK_TYPES)) | {"required": ["Name"]}


def check_schema() -> dict[str, Any]:
    """Return the schema of a check. Plugins may add fields."""
    schema = DEFINITION_BODY.schema(check_kind("http", CHECK_TYPES))
    return schema | {"required": ["Name"], "additionalProperties": True}
