"""The policies, roles and identities that give a token or a role its rights."""

from __future__ import annotations

from registry.cli.acl.objects import POLICY, ROLE, AclObjectKind, Fields
from registry.cli.acl.printing import section
from registry.cli.command import CommandError, Invocation, fails_as
from registry.goflags import Flag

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


def given_links(call: Invocation) -> dict[str, list[Fields]]:
    """The links that the flags name, by their field in the API."""
    links = {
        "ServiceIdentities": [_service_identity(each) for each in call["service-identity"]],
        "NodeIdentities": [_node_identity(each) for each in call["node-identity"]],
        "Policies": _references(call, POLICY),
    }
    if "role-id" in call.flags.values:
        links["Roles"] = _references(call, ROLE)
    return links


def _references(call: Invocation, kind: AclObjectKind) -> list[Fields]:
    with fails_as(f"Error resolving {kind.noun} ID "):
        by_id = [{"ID": kind.full_id(call, prefix)} for prefix in call[f"{kind.noun}-id"]]
    return [*({"Name": name} for name in call[f"{kind.noun}-name"]), *by_id]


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
    """Both lists of links. An added service identity replaces the one with the same name.

    The server removes other duplicates.
    """
    replaced = {each["ServiceName"] for each in added if "ServiceName" in each}
    return [each for each in current or () if each.get("ServiceName") not in replaced] + added


def link_lines(owner: Fields) -> list[str]:
    """The lines that show the links of a token or a role."""
    return [
        *section("Policies", map(_reference_line, owner.get("Policies") or ())),
        *section("Roles", map(_reference_line, owner.get("Roles") or ())),
        *section("Service Identities", map(_service_line, owner.get("ServiceIdentities") or ())),
        *section("Node Identities", map(_node_line, owner.get("NodeIdentities") or ())),
    ]


def _reference_line(link: Fields) -> str:
    return f"{link['ID']} - {link['Name']}"


def _service_line(identity: Fields) -> str:
    datacenters = ", ".join(identity.get("Datacenters") or ["all"])
    return f"{identity['ServiceName']} (Datacenters: {datacenters})"


def _node_line(identity: Fields) -> str:
    return f"{identity['NodeName']} (Datacenter: {identity['Datacenter']})"
