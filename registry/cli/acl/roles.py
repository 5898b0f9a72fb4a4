"""The commands `acl role …`, which manage named sets of policies."""

from collections.abc import Mapping

from registry.cli.acl.links import (
    LINK_FLAGS,
    TEMPLATE_CHANGE_FLAGS,
    TEMPLATE_FLAGS,
    changed_templates,
    given_links,
    link_lines,
    merged,
    new_links,
)
from registry.cli.acl.objects import (
    DESCRIPTION,
    ID,
    NAME,
    NO_MERGE,
    ROLE,
    Fields,
    given_fields,
    validate_required,
)
from registry.cli.acl.output import OUTPUT_FLAGS, indexes_last, labelled, section, show
from registry.cli.command import CommandError, Invocation, command

_FLAGS = (NAME, DESCRIPTION, *LINK_FLAGS, *OUTPUT_FLAGS)


@command(
    "acl role create [options] -name NAME",
    *_FLAGS,
    *TEMPLATE_FLAGS,
    is_consuls=True,
    shown_by="acl role list",
)
def create(call: Invocation) -> None:
    """Creates a role: a named set of policies and identities that tokens can use."""
    validate_required(call, "name", wording="require")
    links = new_links(call)
    if not links:
        raise CommandError(
            "Cannot create a role without specifying -policy-name, -policy-id, "
            "-service-identity, or -node-identity at least once"
        )
    _show(call, ROLE.create(call, _given(call) | links))


@command("acl role list [options]", *OUTPUT_FLAGS, is_consuls=True)
def list_roles(call: Invocation) -> None:
    """Lists the roles."""
    show(call, ROLE.read_all(call), _entry_lines)


@command("acl role read [options]", ID, NAME, *OUTPUT_FLAGS, is_consuls=True)
def read(call: Invocation) -> None:
    """Shows one role, selected by -id or -name."""
    if call["name"] and not call["id"]:
        role = ROLE.read(call, call["name"], by_name=True)
    else:
        role = ROLE.read(call, ROLE.chosen_id(call))
    _show(call, role)


@command(
    "acl role update [options]",
    ID,
    NO_MERGE,
    *_FLAGS,
    *TEMPLATE_CHANGE_FLAGS,
    is_consuls=True,
    shown_by="acl role list",
)
def update(call: Invocation) -> None:
    """Changes a role, selected by -id or -name. With both flags, -name is the new name.
    The given policies and identities are added to the current ones.
    """
    role_id = ROLE.chosen_id(call)
    role = ROLE.kept_fields(call, role_id) | _given(call)
    for name, links in given_links(call).items():
        role[name] = merged(role.get(name), links)
    role["TemplatedPolicies"] = changed_templates(call, role)
    _show(call, ROLE.update(call, role_id, role))


@command("acl role delete [options]", ID, NAME, is_consuls=True, shown_by="acl role list")
def delete(call: Invocation) -> None:
    """Deletes a role, selected by -id or -name. Tokens lose its permissions at once."""
    ROLE.delete(call, ROLE.chosen_id(call))


def _given(call: Invocation) -> Fields:
    return given_fields(call, Name="name", Description="description")


def _show(call: Invocation, role: Fields) -> None:
    show(call, indexes_last(role), _lines)


def _lines(role: Fields, meta: Mapping[str, object]) -> list[str]:
    values = {name: role[name] for name in ("ID", "Name", "Description")}
    return [*labelled({**values, **meta}), *link_lines(role)]


def _entry_lines(role: Fields, meta: Mapping[str, object]) -> list[str]:
    return section(role["Name"], _lines(role | {"Name": None}, meta))
