"""The commands `acl templated-policy …`, which show the built-in templates."""

from collections.abc import Mapping

from registry.cli.acl.objects import Fields, validate_required
from registry.cli.acl.output import labelled, show
from registry.cli.acl.policies import show_policy
from registry.cli.acl.template_flags import VAR, given_templates
from registry.cli.command import FORMAT, PROGRAM, CommandError, Invocation, command, fails_as
from registry.client import key_path
from registry.values.text.goflags import Flag, switch

_NAME = Flag("name", "Name of the template, such as builtin/dns.", default="")
_PATH = "/v1/acl/templated-policy"


@command("acl templated-policy list [options]", FORMAT, is_consuls=True)
def list_templates(call: Invocation) -> None:
    """Lists the templated policies, which tokens and roles can use instead of custom rules."""
    call.validate_argument_count(0)
    with fails_as("Failed to retrieve the templated policies list"):
        templates = call.client.get("/v1/acl/templated-policies").json()
    show(call, templates, lambda names, meta: sorted(names))


@command(
    "acl templated-policy read [options] -name NAME",
    _NAME,
    FORMAT,
    switch("meta", "Also show the schema of the variables, and the rules."),
    is_consuls=True,
)
def read(call: Invocation) -> None:
    """Shows one templated policy and its variables."""
    call.validate_argument_count(0)
    validate_required(call, "name")
    with fails_as(f'Error reading templated policy "{call["name"]}"'):
        template = call.client.get(key_path(_PATH, "name", call["name"])).json()
    show(call, template, _lines)


@command(
    "acl templated-policy preview [options]",
    _NAME,
    VAR,
    Flag("file", "File with one templated policy, in HCL or JSON.", default="", metavar="path"),
    FORMAT,
    is_consuls=True,
)
def preview(call: Invocation) -> None:
    """Shows the policy that a templated policy produces. Nothing is stored.

    $ registry acl templated-policy preview -name builtin/service -var name:web
    """
    call.validate_argument_count(0)
    templates = given_templates(call, "name", "file")
    if len(templates) != 1:
        raise CommandError("Specify exactly one templated policy, with -name or -file")
    path = key_path(_PATH, "preview", templates[0]["TemplateName"])
    variables = templates[0].get("TemplateVariables", {})
    with fails_as("Failed to generate the templated policy preview"):
        policy = call.client.request("POST", path, json_body=variables).json()
    show_policy(call, policy)


def _lines(template: Fields, meta: Mapping[str, object]) -> list[str]:
    name = template["TemplateName"]
    schema = template["Schema"]
    lines = labelled({"Name": name, "Description": template["Description"]}, 17)
    example = f"\t{PROGRAM} acl token create -templated-policy {name}"
    if schema:
        subject = name.removeprefix("builtin/")
        lines += ["Input variables:", f"\tName: String - Required - The name of the {subject}."]
        lines += ["Example usage:", f"{example} -var name:api"]
    else:
        lines += ["Input variables: None", "Example usage:", example]
    if meta:
        lines += ["Schema:", schema, ""] if schema else []
        lines += ["Raw Template:", template["Template"]]
    return lines
