"""The commands `acl binding-rule …`, which say what permissions a login gets."""

from collections.abc import Mapping

from registry.cli.acl.objects import (
    BINDING_RULE,
    DESCRIPTION,
    ID,
    NO_MERGE,
    Fields,
    given_fields,
    validate_required,
)
from registry.cli.acl.output import OUTPUT_FLAGS, labelled, section, show
from registry.cli.command import Invocation, command
from registry.values.text.goflags import Flag, pairs_flag

METHOD = Flag("method", "Name of the auth method.", default="")

_FLAGS = (
    DESCRIPTION,
    Flag(
        "bind-type",
        "service, node, role, policy or templated-policy. Default: service",
        default="service",
    ),
    Flag("bind-name", "Name of the thing to bind; may use ${value.NAME}.", default=""),
    pairs_flag(
        "bind-vars", "Variable of a templated policy; may use ${value.NAME}.", metavar="name=value"
    ),
    Flag("selector", "Filter expression that a login must match. Default: all", default=""),
    *OUTPUT_FLAGS,
)


@command(
    "acl binding-rule create [options]",
    METHOD,
    *_FLAGS,
    is_consuls=True,
    shown_by="acl binding-rule list",
)
def create(call: Invocation) -> None:
    """Creates a binding rule, which gives an identity, role or policy to the tokens from login.

    $ registry acl binding-rule create -method ci -bind-type service -bind-name '${value.name}'
    """
    validate_required(call, "method", "bind-type", "bind-name")
    show(call, BINDING_RULE.create(call, _changed(call, {"AuthMethod": call["method"]})), _lines)


@command("acl binding-rule list [options]", METHOD, *OUTPUT_FLAGS, is_consuls=True)
def list_rules(call: Invocation) -> None:
    """Lists all binding rules, or those of one auth method."""
    show(call, BINDING_RULE.read_all(call, authmethod=call["method"] or None), _entry_lines)


@command("acl binding-rule read [options] -id ID", ID, *OUTPUT_FLAGS, is_consuls=True)
def read(call: Invocation) -> None:
    """Shows one binding rule."""
    show(call, BINDING_RULE.read(call, BINDING_RULE.chosen_id(call)), _lines)


@command(
    "acl binding-rule update [options] -id ID",
    ID,
    NO_MERGE,
    *_FLAGS,
    is_consuls=True,
    shown_by="acl binding-rule list",
)
def update(call: Invocation) -> None:
    """Changes a binding rule. Tokens from earlier logins keep their permissions."""
    rule_id = BINDING_RULE.chosen_id(call)
    rule = _changed(call, BINDING_RULE.kept_fields(call, rule_id))
    show(call, BINDING_RULE.update(call, rule_id, rule), _lines)


@command(
    "acl binding-rule delete [options] -id ID",
    ID,
    is_consuls=True,
    shown_by="acl binding-rule list",
)
def delete(call: Invocation) -> None:
    """Deletes a binding rule. Tokens from earlier logins keep their permissions."""
    BINDING_RULE.delete(call, BINDING_RULE.chosen_id(call))


def _changed(call: Invocation, rule: Fields) -> Fields:
    """Return a copy of the binding rule, updated with the flags that were given."""
    given = given_fields(
        call,
        Description="description",
        BindType="bind-type",
        BindName="bind-name",
        Selector="selector",
    )
    changed = {"BindType": call["bind-type"]} | rule | given
    if call["bind-vars"]:
        changed["BindVars"] = dict(call["bind-vars"])
    elif changed["BindType"] != "templated-policy":
        changed.pop("BindVars", None)
    return changed


def _lines(rule: Fields, meta: Mapping[str, object]) -> list[str]:
    names = ("ID", "AuthMethod", "Description", "BindType", "BindName", "Selector")
    values = {name: rule[name] for name in names}
    variables = [f"- Name: {name}" for name in set(rule.get("BindVars", {}).values())]
    return [*labelled({**values, **meta}), *section("BindVars", variables)]


def _entry_lines(rule: Fields, meta: Mapping[str, object]) -> list[str]:
    return section(rule["ID"], _lines(rule | {"ID": None}, meta))
