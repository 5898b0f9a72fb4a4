"""`/v1/acl/templated-policy`: the built-in templates. Each agent answers from its own table."""

import json
from typing import Final

from registry.acl.templates import TEMPLATES, render_template, template_error
from registry.api_objects.base import ApiObject
from registry.features.acl.http.common import AclRoutes
from registry.features.acl.http.objects import PolicyObject, synthetic_policy_object
from registry.http.api import ApiRequest, HttpError
from registry.http.operations import ErrorResponse, argument
from registry.http.requests.bodies import UNDECODABLE, decode_json, json_body, json_bytes
from registry.http.schemas.body_readers import BodyError, fields_of, object_schema, read_fields
from registry.values.acl import TemplatedPolicy, TemplateVariables

routes = AclRoutes(is_namespaced=True, has_secret_ids=True)

_NAME: Final = argument(
    "name", "The template, such as builtin/dns.", "Bad request: Missing templated policy Name"
)
_UNKNOWN: Final = ErrorResponse(400, "Bad request: Invalid templated policy Name: …")
_INVALID: Final = ErrorResponse(400, "Bad request: validation error for templated policy …")
_VARIABLES: Final = fields_of(TemplateVariables)
_NAME_SCHEMA: Final = json.dumps(
    {
        "type": "object",
        "properties": {"name": {"type": "string", "minLength": 1}},
        "required": ["name"],
    },
    indent="\t",
)


class TemplateObject(ApiObject, frozen=True):
    template_name: str
    schema: str
    template: str
    description: str


def _object(name: str) -> TemplateObject:
    template = TEMPLATES[name]
    schema = _NAME_SCHEMA if template.needs_name else ""
    return TemplateObject(name, schema, template.rules, template.description)


async def _requested_name(request: ApiRequest) -> str:
    (await request.caller.permissions()).validate("acl", "", "read")
    name: str = _NAME.of(request)
    if name not in TEMPLATES:
        raise _UNKNOWN.error(name)
    return name


@routes.get("/v1/acl/templated-policies")
async def list_templates(request: ApiRequest) -> dict[str, TemplateObject]:
    """List the templates of policies, by name."""
    (await request.caller.permissions()).validate("acl", "", "read")
    return {name: _object(name) for name in TEMPLATES}


@routes.get("/v1/acl/templated-policy/name/", _NAME, _UNKNOWN)
async def get_template(request: ApiRequest) -> TemplateObject:
    """Return a template of policies."""
    return _object(await _requested_name(request))


@routes.post(
    "/v1/acl/templated-policy/preview/",
    _NAME,
    json_body(object_schema(_VARIABLES), required=False),
    _UNKNOWN,
    _INVALID,
    is_consuls=True,
)
async def preview_template(request: ApiRequest) -> PolicyObject:
    """Return the policy that a template gives with these variables. Nothing is stored."""
    name = await _requested_name(request)
    body = decode_json(await json_bytes(request) or b"{}") or {}
    try:
        variables = TemplateVariables(**read_fields(body, _VARIABLES, "TemplateVariables"))
    except BodyError as error:
        raise UNDECODABLE.error(error) from None
    policy = TemplatedPolicy(name, variables)
    if reason := template_error(policy):
        raise HttpError(_INVALID.status, f"Bad request: {reason}")
    return synthetic_policy_object(render_template(policy))
