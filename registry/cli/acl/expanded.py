"""The text of `acl token read -expanded`: each policy and role of a token, with its rules."""

from collections.abc import Iterable

from registry.acl.templates import NODE_TEMPLATE, SERVICE_TEMPLATE, render_template
from registry.cli.acl.links import node_line, service_line, template_details
from registry.cli.acl.objects import Fields
from registry.values.acl import TemplatedPolicy, TemplateVariables


def expanded_lines(token: Fields) -> list[str]:
    policies = {each["ID"]: each for each in token["ExpandedPolicies"] or ()}
    roles = (
        _entry(f"Role Name: {role['Name']}", [*_facts(role), *_holder_lines(role, policies)])
        for role in token["ExpandedRoles"] or ()
    )
    return [
        *_holder_lines(token, policies),
        *_section("Roles", roles),
        "=== End of Authorizer Layer 0: Token ===",
        "=== Start of Authorizer Layer 2: Agent Configuration Defaults (Inherited) ===",
        "Description: From the configuration; other agents may have other defaults",
        f'Resolved By Agent: "{token["ResolvedByAgent"]}"',
        "",
        f"Default Policy: {token['AgentACLDefaultPolicy']}",
        "\tDescription: Decides if no rule matches (acl.default_policy)",
        "",
        f"Down Policy: {token['AgentACLDownPolicy']}",
        "\tDescription: Decides while the token cannot be looked up (acl.down_policy)",
    ]


def _holder_lines(holder: Fields, policies: dict[str, Fields]) -> list[str]:
    linked = (policies[link["ID"]] for link in holder.get("Policies", ()))
    services = (
        _identity(service_line(each), SERVICE_TEMPLATE, each["ServiceName"])
        for each in holder.get("ServiceIdentities", ())
    )
    nodes = (
        _identity(node_line(each), NODE_TEMPLATE, each["NodeName"])
        for each in holder.get("NodeIdentities", ())
    )
    return [
        *_section("Policies", map(_policy, linked)),
        *_section("Service Identities", services),
        *_section("Node Identities", nodes),
        *_section("Templated Policies", map(_templated, holder.get("TemplatedPolicies", ()))),
    ]


def _policy(policy: Fields) -> list[str]:
    return _entry(f"Policy Name: {policy['Name']}", [*_facts(policy), *_rules(policy["Rules"])])


def _identity(line: str, template: str, name: str) -> list[str]:
    kind = template.removeprefix("builtin/")
    about = f'Description: synthetic policy for {kind} identity "{name}"'
    return _entry(f"Name: {line}", [about, *_template_rules(template, name)])


def _templated(policy: Fields) -> list[str]:
    template = policy["TemplateName"]
    name = policy.get("TemplateVariables", {}).get("Name", "")
    return _entry(template, [*template_details(policy), *_template_rules(template, name)])


def _template_rules(template: str, name: str) -> list[str]:
    return _rules(render_template(TemplatedPolicy(template, TemplateVariables(name))).rules)


def _facts(fields: Fields) -> list[str]:
    return [f"ID: {fields['ID']}", f"Description: {fields['Description']}"]


def _rules(text: str) -> list[str]:
    return [*_entry("Rules:", text.strip("\n").split("\n")), ""]


def _section(title: str, entries: Iterable[list[str]]) -> list[str]:
    lines = [line for entry in entries for line in entry]
    return _entry(f"{title}:", lines) if lines else []


def _entry(head: str, lines: list[str]) -> list[str]:
    return [head, *(line and f"\t{line}" for line in lines)]
