"""The templated policies: built-in rule texts with at most one variable, a name.

Service and node identities use two of them. The permissions of each template are part of the API.
"""

import re
from typing import Final, NamedTuple

from registry.values.acl import AclRole, TemplatedPolicy, Token
from registry.values.text.hcl import quote_hcl
from registry.values.text.quote import quote

VARIABLE: Final = "{{.Name}}"
SERVICE_TEMPLATE: Final = "builtin/service"
NODE_TEMPLATE: Final = "builtin/node"


class PolicyTemplate(NamedTuple):
    description: str
    rules: str

    @property
    def needs_name(self) -> bool:
        return VARIABLE in self.rules


def _block(word: str, level: str, name: str = "") -> str:
    return f'\n{word} "{name}" {{\n\tpolicy = "{level}"\n}}'


_READ_NODES: Final = _block("node_prefix", "read")
_READ_SERVICES: Final = _block("service_prefix", "read")
_OWN_SERVICE: Final = _block("service", "write", VARIABLE)
_NOMAD: Final = _block("agent_prefix", "read") + _READ_NODES + _block("service_prefix", "write")

TEMPLATES: Final = {
    "builtin/api-gateway": PolicyTemplate(
        "Register one API gateway, and discover all services.",
        '\nmesh = "read"' + _READ_NODES + _READ_SERVICES + _OWN_SERVICE,
    ),
    "builtin/dns": PolicyTemplate(
        "Answer DNS queries for all nodes, services and prepared queries.",
        _READ_NODES + _READ_SERVICES + _block("query_prefix", "read"),
    ),
    NODE_TEMPLATE: PolicyTemplate(
        "Register one node, and read all services.",
        _block("node", "write", VARIABLE) + _READ_SERVICES,
    ),
    "builtin/nomad-client": PolicyTemplate(
        "Run a Nomad client: register any service, and read all keys.",
        _NOMAD + _block("key_prefix", "read"),
    ),
    "builtin/nomad-server": PolicyTemplate(
        "Run a Nomad server: register any service, and manage all tokens.",
        '\nacl = "write"' + _NOMAD,
    ),
    SERVICE_TEMPLATE: PolicyTemplate(
        "Register one service and its proxy, and discover all services.",
        _OWN_SERVICE
        + _block("service", "write", f"{VARIABLE}-sidecar-proxy")
        + _READ_SERVICES
        + _READ_NODES,
    ),
}


class RenderedPolicy(NamedTuple):
    """The rules of one identity or templated policy."""

    title: str  # such as "service identity web"
    rules: str
    datacenters: tuple[str, ...]


def is_identity_name(name: str) -> bool:
    """Whether the name is safe to insert into a template, and cannot inject rule syntax."""
    return re.fullmatch(r"[a-z0-9]([a-z0-9_-]{0,254}[a-z0-9])?", name) is not None


def template_error(policy: TemplatedPolicy) -> str | None:
    """The reason why the templated policy cannot be rendered, or None."""
    template = TEMPLATES.get(policy.template_name)
    subject = quote(policy.template_name)
    if template is None:
        return (
            f"no such ACL templated policy with Name {subject}: use one of {', '.join(TEMPLATES)}"
        )
    if not template.needs_name or is_identity_name(policy.variable):
        return None
    reason = (
        f"{quote(policy.variable)} is an invalid name. "
        "Only lowercase alphanumeric characters, '-' and '_' are allowed"
        if policy.variable
        else "the variable name is required"
    )
    return f"validation error for templated policy {subject}: {reason}"


def render_template(policy: TemplatedPolicy) -> RenderedPolicy:
    """Return the rules of a templated policy.

    An invalid policy, from a newer version or a forged snapshot, gives no rules.
    """
    title = f"templated policy {policy.template_name} {policy.variable}".rstrip()
    rules = "" if template_error(policy) else _rules(policy.template_name, policy.variable)
    return RenderedPolicy(title, rules, policy.datacenters)


def rendered_policies(holder: Token | AclRole) -> list[RenderedPolicy]:
    """The rules of the identities and templated policies of a token or role."""
    services = (
        RenderedPolicy(
            f"service identity {each.service_name}",
            _rules(SERVICE_TEMPLATE, each.service_name),
            each.datacenters,
        )
        for each in holder.service_identities
    )
    nodes = (
        RenderedPolicy(
            f"node identity {each.node_name}",
            _rules(NODE_TEMPLATE, each.node_name),
            (each.datacenter,),
        )
        for each in holder.node_identities
    )
    return [*services, *nodes, *map(render_template, holder.templated_policies)]


def _rules(template_name: str, name: str) -> str:
    return TEMPLATES[template_name].rules.replace(VARIABLE, quote_hcl(name)[1:-1])
