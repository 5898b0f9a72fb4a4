"""The policies, roles and identities that give a token or a role its permissions."""

from collections.abc import Iterator

from registry.cli.acl.objects import POLICY, ROLE, AclObjectKind, Fields
from registry.cli.acl.output import section
from registry.cli.acl.template_flags import VAR, given_templates, template_flags
from registry.cli.command import CommandError, Invocation, fails_as
from registry.values.text.goflags import Flag

#: The flags of both tokens and roles.
LINK_FLAGS = (
    Flag("policy-id", "ID of a policy, or a unique prefix of it; repeatable.", repeat=True),
    Flag("policy-name", "Name of a policy; repeatable.", repeat=True),
    Flag("service-identity", "A service as NAME or NAME:DC1,DC2; repeatable.", repeat=True),
    Flag("node-identity", "A node as NAME:DATACENTER; repeatable.", repeat=True),
)
#: The flags that only tokens have.
ROLE_FLAGS = (
    Flag("role-id", "ID of a role, or a unique prefix of it; repeatable.", repeat=True),
    Flag("role-name", "Name of a role; repeatable.", repeat=True),
)
TEMPLATE_FLAGS = (*template_flags(), VAR)
#: The flags for templated policies in updates.
TEMPLATE_CHANGE_FLAGS = (
    *template_flags("append-", "add"),
    *template_flags("replace-", "use instead of the current ones"),
    VAR,
)


def given_links(call: Invocation, prefix: str = "") -> dict[str, list[Fields]]:
    """Return the policies, roles and identities given by flags, as {"Policies": [...], ...}.

    With the `prefix` "append-", it reads flags such as `-append-policy-name`.
    """

    def values(flag: str) -> list[str]:
        return list(call.flags.values.get(prefix + flag, ()))

    def references(kind: AclObjectKind) -> list[Fields]:
        with fails_as(f"Error resolving {kind.noun} ID "):
            by_id = [{"ID": kind.full_id(call, start)} for start in values(f"{kind.noun}-id")]
        return [*({"Name": name} for name in values(f"{kind.noun}-name")), *by_id]

    links = {
        "ServiceIdentities": list(map(_service_identity, values("service-identity"))),
        "NodeIdentities": list(map(_node_identity, values("node-identity"))),
        "Policies": references(POLICY),
        "Roles": references(ROLE),
    }
    return {name: found for name, found in links.items() if found}


def new_links(call: Invocation) -> dict[str, list[Fields]]:
    """Return the policies, roles, identities and templated policies for a new token or role."""
    (templates,) = _templates(call, "")
    return given_links(call) | ({"TemplatedPolicies": templates} if templates else {})


def changed_templates(call: Invocation, owner: Fields) -> list[Fields]:
    """The templated policies of a token or role after an update."""
    added, replacing = _templates(call, "append-", "replace-")
    if added and replacing:
        raise CommandError("Cannot combine -append-templated-policy with -replace-templated-policy")
    return replacing or [*owner.get("TemplatedPolicies", ()), *added]


def _templates(call: Invocation, *prefixes: str) -> list[list[Fields]]:
    names = [f"{prefix}templated-policy" for prefix in prefixes]
    if call["var"] and not any(call[name] for name in names):
        raise CommandError(f"-var needs -{' or -'.join(names)}")
    return [given_templates(call, name, f"{name}-file") for name in names]


def _service_identity(text: str) -> Fields:
    match text.split(":"):
        case [name]:
            return {"ServiceName": name}
        case [name, datacenters]:
            return {"ServiceName": name, "Datacenters": datacenters.split(",")}
    raise CommandError(f'Malformed -service-identity argument: "{text}"')


def _node_identity(text: str) -> Fields:
    match text.split(":"):
        case [name, datacenter]:
            return {"NodeName": name, "Datacenter": datacenter}
    raise CommandError(f'Malformed -node-identity argument: "{text}"')


def merged(current: list[Fields] | None, added: list[Fields]) -> list[Fields]:
    """Append policies, roles or identities. A service identity replaces one of the same name.

    The server removes other duplicates.
    """
    replaced = {each["ServiceName"] for each in added if "ServiceName" in each}
    return [each for each in current or () if each.get("ServiceName") not in replaced] + added


def link_lines(owner: Fields) -> list[str]:
    """Return the output lines for the policies, roles and identities of a token or a role."""
    return [
        *section("Policies", map(_reference_line, owner.get("Policies") or ())),
        *section("Roles", map(_reference_line, owner.get("Roles") or ())),
        *section("Service Identities", map(service_line, owner.get("ServiceIdentities") or ())),
        *section("Node Identities", map(node_line, owner.get("NodeIdentities") or ())),
        *section("Templated Policies", _template_lines(owner.get("TemplatedPolicies") or [])),
    ]


def _template_lines(policies: list[Fields]) -> Iterator[str]:
    for policy in policies:
        yield policy["TemplateName"]
        yield from (f"   {line}" for line in template_details(policy))


def template_details(policy: Fields) -> list[str]:
    name = policy.get("TemplateVariables", {}).get("Name")
    datacenters = f"Datacenters: {', '.join(policy.get('Datacenters') or ['all'])}"
    return [f"Name: {name}", datacenters] if name else [datacenters]


def _reference_line(link: Fields) -> str:
    return f"{link['ID']} - {link['Name']}"


def service_line(identity: Fields) -> str:
    datacenters = ", ".join(identity.get("Datacenters") or ["all"])
    return f"{identity['ServiceName']} (Datacenters: {datacenters})"


def node_line(identity: Fields) -> str:
    return f"{identity['NodeName']} (Datacenter: {identity['Datacenter']})"
