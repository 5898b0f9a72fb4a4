"""`acl token`, `acl bootstrap` and `acl set-agent-token`."""

from collections.abc import Mapping

from registry.cli.acl.expanded import expanded_lines
from registry.cli.acl.links import (
    LINK_FLAGS,
    ROLE_FLAGS,
    TEMPLATE_CHANGE_FLAGS,
    TEMPLATE_FLAGS,
    changed_templates,
    given_links,
    link_lines,
    merged,
    new_links,
)
from registry.cli.acl.objects import DESCRIPTION, ID, TOKEN, Fields, given_fields, read_text
from registry.cli.acl.output import OUTPUT_FLAGS, labelled, show, time_text
from registry.cli.command import FORMAT, CommandError, Invocation, command, duration_flag, fails_as
from registry.values.text.goflags import Flag, switch

_ID_FLAGS = (
    ID._replace(help="The same as -accessor-id."),
    ID._replace(name="accessor-id", into="id"),
)
_NAME = Flag("name", "A human-readable name; need not be unique.", default="")
_APPEND_FLAGS = tuple(
    flag._replace(name=f"append-{flag.name}", help=f"Like -{flag.name}, but keep the current ones.")
    for flag in (*LINK_FLAGS, *ROLE_FLAGS)
)

#: Field of a token -> the flag that adds to it, instead of replacing it.
MERGE_FLAGS = {
    "Policies": switch("merge-policies", "Keep the current policies."),
    "Roles": switch("merge-roles", "Keep the current roles."),
    "ServiceIdentities": switch("merge-service-identities", "Keep the current service identities."),
    "NodeIdentities": switch("merge-node-identities", "Keep the current node identities."),
}

#: TYPE of `set-agent-token` -> its name in the API.
AGENT_TOKENS = {
    "default": "default",
    "agent": "agent",
    "recovery": "agent_recovery",
    "master": "agent_master",
    "replication": "replication",
    "dns": "dns",
    "config_file_service_registration": "config_file_service_registration",
    "plugins": "plugins",
}


@command("acl bootstrap [options] [FILE]", FORMAT, is_consuls=True, shown_by="acl token list")
def bootstrap(call: Invocation) -> None:
    """Creates the first token, which has all permissions. This works only once for a cluster.
    FILE, or - for standard input, has the secret, a UUID. Default: a random one.
    """
    call.validate_argument_count(1)
    body = {}
    for path in call.arguments:
        secret = read_text(path if path == "-" else f"@{path}", "Error reading the secret:").strip()
        # With an empty secret, the servers would pick one that the calling script does not know.
        if not secret:
            raise CommandError(f"Error reading the secret: {path} is empty")
        body["BootstrapSecret"] = secret
    with fails_as("Failed ACL bootstrapping"):
        token = call.client.put("/v1/acl/bootstrap", json_body=body).json()
    token.pop("ID", None)  # a copy of `SecretID`, which the API adds for old clients
    _show(call, token)


@command(
    "acl token create [options]",
    Flag("accessor", "Accessor ID of the token, a UUID. Default: a random one", default=""),
    Flag("secret", "Secret ID of the token, a UUID. Default: a random one", default=""),
    duration_flag("expires-ttl", "Lifetime of the token. Default: unlimited"),
    switch("local", "Make the token valid only in this datacenter."),
    _NAME,
    DESCRIPTION,
    *LINK_FLAGS,
    *ROLE_FLAGS,
    *TEMPLATE_FLAGS,
    *OUTPUT_FLAGS,
    is_consuls=True,
    shown_by="acl token list",
)
def create(call: Invocation) -> None:
    """Creates a token with the permissions of policies, roles and identities.

    $ registry acl token create -description "shop" -policy-name shop -service-identity web
    """
    links = new_links(call)
    if not links:
        raise CommandError(
            "Cannot create a token without specifying -policy-name, -policy-id, -role-name, "
            "-role-id, -service-identity, or -node-identity at least once"
        )
    fields = given_fields(
        call,
        AccessorID="accessor",
        SecretID="secret",
        Name="name",
        Description="description",
        Local="local",
        ExpirationTTL="expires-ttl",
    )
    _show(call, TOKEN.create(call, fields | links))


@command(
    "acl token clone [options]",
    *_ID_FLAGS,
    DESCRIPTION,
    FORMAT,
    is_consuls=True,
    shown_by="acl token list",
)
def clone(call: Invocation) -> None:
    """Creates a token with the same permissions as another one."""
    path = TOKEN.path(_changed_id(call), "clone")
    with fails_as("Error cloning token"):
        token = call.client.put(path, json_body={"Description": call["description"]}).json()
    _show(call, token)


@command("acl token list [options]", *OUTPUT_FLAGS, is_consuls=True)
def list_tokens(call: Invocation) -> None:
    """Lists the tokens, the newest first. Only acl write shows their secrets."""
    tokens = sorted(TOKEN.read_all(call), key=lambda one: (-one["CreateIndex"], one["AccessorID"]))
    rendered = [_indexes_first(token) | {"Legacy": token.get("Legacy", False)} for token in tokens]
    show(call, rendered, lambda token, meta: [*_lines(token, meta), ""])


@command(
    "acl token read [options] -accessor-id TOKENID",
    *_ID_FLAGS,
    switch("expanded", "Also show all policies and roles of the token, with their rules."),
    switch("self", "Show the token in use; needs no permissions."),
    *OUTPUT_FLAGS,
    is_consuls=True,
)
def read(call: Invocation) -> None:
    """Shows one token."""
    if call["expanded"]:
        path = TOKEN.path("self" if call["self"] else TOKEN.chosen_id(call))
        with fails_as("Error reading token"):
            token = call.client.get(path, {"expanded": "true"}).json()
        show(call, token, lambda one, meta: [*_fact_lines(one, meta), *expanded_lines(one)])
        return
    if call["self"]:
        with fails_as("Error reading token"):
            token = call.client.get(TOKEN.path("self")).json()
    else:
        token = TOKEN.read(call, TOKEN.chosen_id(call))
    _show(call, token)


@command(
    "acl token update [options]",
    *_ID_FLAGS,
    _NAME,
    DESCRIPTION,
    switch("upgrade-legacy", "Remove the rules of a legacy token, so that it can have policies."),
    *MERGE_FLAGS.values(),
    *_APPEND_FLAGS,
    *TEMPLATE_CHANGE_FLAGS,
    *LINK_FLAGS,
    *ROLE_FLAGS,
    *OUTPUT_FLAGS,
    is_consuls=True,
    shown_by="acl token list",
)
def update(call: Invocation) -> None:
    """Changes a token. The given policies, roles and identities replace the current ones of
    their kind; the -append flags add to them. Kinds without a flag stay as they are.
    """
    accessor = _changed_id(call)
    token = TOKEN.read(call, accessor) | given_fields(call, Name="name", Description="description")
    if call["upgrade-legacy"] and not token.pop("Rules", ""):
        raise CommandError("Can't use -upgrade-legacy on a non-legacy token")
    given = given_links(call)
    appended = given_links(call, "append-")
    for name, links in appended.items():
        if name in given:
            raise CommandError(f"Cannot combine flags that replace the {name} with -append flags")
        token[name] = merged(token.get(name), links)
    token["TemplatedPolicies"] = changed_templates(call, token)
    for name, links in given.items():
        token[name] = merged(token.get(name), links) if call[MERGE_FLAGS[name].name] else links
    _show(call, TOKEN.update(call, accessor, token))


@command(
    "acl token delete [options] -accessor-id TOKEN",
    *_ID_FLAGS,
    is_consuls=True,
    shown_by="acl token list",
)
def delete(call: Invocation) -> None:
    """Deletes a token."""
    TOKEN.delete(call, TOKEN.chosen_id(call))


@command("acl set-agent-token [options] TYPE TOKEN", is_consuls=True)
def set_agent_token(call: Invocation) -> None:
    """Gives a token to a running agent. TYPE is default, agent, recovery (formerly master),
    replication, dns, plugins or config_file_service_registration.
    TOKEN is the secret, @FILE, or - for standard input.
    """
    call.validate_argument_count(2)
    if len(call.arguments) < 2:
        missing = "TOKEN argument" if call.arguments else "TYPE and TOKEN arguments"
        raise CommandError(f"Error! Missing {missing}")
    kind, source = call.arguments
    if kind not in AGENT_TOKENS:
        raise CommandError("Unknown token type")
    body = {"Token": read_text(source, "Error!").strip()}
    with fails_as(f'Failed to set ACL token "{kind}"'):
        call.client.put(f"/v1/agent/token/{AGENT_TOKENS[kind]}", json_body=body)
    print(f'ACL token "{kind}" set successfully')


def _changed_id(call: Invocation) -> str:
    if not call["id"]:
        raise CommandError("Cannot update a token without specifying the -id parameter")
    return TOKEN.chosen_id(call)


def _show(call: Invocation, token: Fields) -> None:
    show(call, _indexes_first(token), _lines)


def _indexes_first(token: Fields) -> Fields:
    return {"CreateIndex": 0, "ModifyIndex": 0} | token


def _lines(token: Fields, meta: Mapping[str, object]) -> list[str]:
    rules = ["Rules:", token["Rules"]] if token.get("Rules") else []
    return [*_fact_lines(token, meta), *link_lines(token), *rules]


def _fact_lines(token: Fields, meta: Mapping[str, object]) -> list[str]:
    values = {
        "AccessorID": token["AccessorID"],
        "SecretID": token.get("SecretID"),
        "Name": token.get("Name"),
        "Description": token["Description"],
        "Local": token["Local"],
        "Auth Method": token.get("AuthMethod"),
        "Create Time": time_text(token.get("CreateTime")),
        "Expiration Time": time_text(token.get("ExpirationTime")),
        "Legacy": token.get("Legacy"),
        **meta,
    }
    return labelled(values, 18)
