"""`acl policy` and `acl translate-rules`."""

from collections.abc import Mapping
from contextlib import suppress

from registry.cli.acl.objects import (
    DESCRIPTION,
    ID,
    NAME,
    NO_MERGE,
    POLICY,
    TOKEN,
    Fields,
    given_fields,
    read_text,
    validate_required,
)
from registry.cli.acl.output import OUTPUT_FLAGS, indexes_last, labelled, section, show
from registry.cli.command import CommandError, Invocation, command, fails_as
from registry.cli.output import warn
from registry.errors import InvalidRules
from registry.values.text.goflags import Flag, switch

POLICY_FLAGS = (
    NAME,
    DESCRIPTION,
    Flag("rules", "The rules in HCL or JSON, @FILE, or - for standard input.", default=""),
    Flag("valid-datacenter", "Limit the policy to this datacenter; repeatable.", repeat=True),
    *OUTPUT_FLAGS,
)
TOKEN_SECRET = switch("token-secret", "The legacy token is given by its secret.")

_NO_RULES = "Error loading rules:"


@command(
    "acl policy create [options] -name NAME",
    Flag("from-token", "Use the rules of the legacy token with this accessor ID.", default=""),
    TOKEN_SECRET,
    *POLICY_FLAGS,
    is_consuls=True,
    shown_by="acl policy list",
)
def create(call: Invocation) -> None:
    """Creates a policy: named rules that tokens and roles can use.

    $ registry acl policy create -name shop -rules 'key_prefix "shop/" { policy = "read" }'
    """
    validate_required(call, "name", wording="require")
    if call["from-token"] and call["rules"]:
        raise CommandError(f"{_NO_RULES} Cannot specify both -rules and -from-token")
    policy = _given(call)
    if call["from-token"]:
        token = read_text(call["from-token"], _NO_RULES)
        policy["Rules"] = _translated(_legacy_rules(call, token))
    show_policy(call, POLICY.create(call, policy))


@command("acl policy list [options]", *OUTPUT_FLAGS, is_consuls=True)
def list_policies(call: Invocation) -> None:
    """Lists the policies without their rules."""
    show(call, POLICY.read_all(call), _entry_lines)


@command("acl policy read [options]", ID, NAME, *OUTPUT_FLAGS, is_consuls=True)
def read(call: Invocation) -> None:
    """Shows one policy, selected by -id or -name."""
    show_policy(call, POLICY.read(call, POLICY.chosen_id(call)))


@command(
    "acl policy update [options]",
    ID,
    NO_MERGE,
    *POLICY_FLAGS,
    is_consuls=True,
    shown_by="acl policy list",
)
def update(call: Invocation) -> None:
    """Changes a policy, selected by -id or -name. With both flags, -name is the new name."""
    policy_id = POLICY.chosen_id(call)
    show_policy(
        call, POLICY.update(call, policy_id, POLICY.kept_fields(call, policy_id) | _given(call))
    )


@command("acl policy delete [options]", ID, NAME, is_consuls=True, shown_by="acl policy list")
def delete(call: Invocation) -> None:
    """Deletes a policy, selected by -id or -name. Tokens and roles lose its permissions at once."""
    POLICY.delete(call, POLICY.chosen_id(call))


@command(
    "acl translate-rules [options] TRANSLATE",
    switch("token-accessor", "The legacy token is given by its accessor ID."),
    TOKEN_SECRET,
    is_consuls=True,
)
def translate(call: Invocation) -> None:
    """Prints the rules of a legacy token in the syntax of policies. TRANSLATE is the text,
    @FILE, or - for standard input. With -token-accessor or -token-secret, it names a token.
    """
    if not call.arguments:
        raise CommandError("Error! Missing TRANSLATE argument")
    if call["token-accessor"] and call["token-secret"]:
        raise CommandError("Error! Cannot specify both -token-secret and -token-accessor")
    text = read_text(call.only_argument("TRANSLATE"), "Error!")
    is_token = call["token-accessor"] or call["token-secret"]
    print(_translated(_legacy_rules(call, text) if is_token else text))


def _legacy_rules(call: Invocation, token_id: str) -> str:
    token_id = token_id.strip()
    if not (token_id and token_id.isascii() and token_id.isprintable()):
        raise CommandError("Error reading token: the ID is empty or contains invalid characters")
    with fails_as("Error reading token"):
        if call["token-secret"]:
            answer = call.client.get(TOKEN.path("self"), headers={"X-Consul-Token": token_id})
        else:
            answer = call.client.get(TOKEN.path(TOKEN.full_id(call, token_id)))
    if rules := answer.json().get("Rules"):
        return str(rules)
    raise CommandError("Token is not a legacy token with rules")


def _translated(rules: str) -> str:
    from registry.acl.legacy import translate_rules

    with fails_as("Error translating rules"):
        return translate_rules(rules)


def _given(call: Invocation) -> Fields:
    policy = given_fields(
        call, Name="name", Description="description", Datacenters="valid-datacenter"
    )
    if "rules" in call.flags.given:
        policy["Rules"] = read_text(call["rules"], _NO_RULES)
        _warn_of_ignored_blocks(policy["Rules"])
    return policy


def _warn_of_ignored_blocks(rules: str) -> None:
    from registry.acl.rules import IGNORED_BLOCKS, read_document

    with suppress(InvalidRules):  # the server reports invalid rules
        for word in read_document(rules):
            if word.lower().removesuffix("_prefix") in IGNORED_BLOCKS:
                warn(f'Warning! Rules in "{word}" blocks have no effect in this registry.')


def show_policy(call: Invocation, policy: Fields) -> None:
    # The API omits empty datacenters, but scripts expect the field.
    first = dict.fromkeys(("ID", "Name", "Description", "Rules", "Datacenters"))
    show(call, indexes_last(first | policy), _lines)


def _values(policy: Fields) -> dict[str, object]:
    values = {name: policy[name] for name in ("ID", "Name", "Description")}
    return values | {"Datacenters": ", ".join(policy.get("Datacenters") or ())}


def _lines(policy: Fields, meta: Mapping[str, object]) -> list[str]:
    return [*labelled({**_values(policy), **meta}), "Rules:", policy["Rules"]]


def _entry_lines(policy: Fields, meta: Mapping[str, object]) -> list[str]:
    return section(policy["Name"], labelled({**_values(policy), "Name": None, **meta}))
