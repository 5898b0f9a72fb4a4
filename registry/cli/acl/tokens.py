"""`acl token`, `acl bootstrap` and `acl set-agent-token`."""

from __future__ import annotations

from collections.abc import Mapping

from registry.cli.acl.links import LINK_FLAGS, ROLE_FLAGS, given_links, link_lines, merged
from registry.cli.acl.objects import DESCRIPTION, ID, TOKEN, Fields, given_fields, read_text
from registry.cli.acl.printing import FORMAT, OUTPUT_FLAGS, labelled, show, time_text
from registry.cli.command import CommandError, Invocation, command, duration_flag, fails_as
from registry.goflags import Flag, switch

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
}


@command("acl bootstrap [options]", FORMAT)
def bootstrap(call: Invocation) -> None:
    """Creates the first token, which has all rights. This works only once for a cluster."""
    with fails_as("Failed ACL bootstrapping"):
        token = call.client.put("/v1/acl/bootstrap").json()
    token.pop("ID", None)  # repeats the secret for old clients
    _show(call, token)


@command(
    "acl token create [options]",
    Flag("accessor", "Accessor ID of the token, a UUID. Default: a random one", default=""),
    Flag("secret", "Secret ID of the token, a UUID. Default: a random one", default=""),
    duration_flag("expires-ttl", "Lifetime of the token. Default: unlimited"),
    switch("local", "Make the token valid only in this datacenter."),
    DESCRIPTION,
    *LINK_FLAGS,
    *ROLE_FLAGS,
    *OUTPUT_FLAGS,
)
def create(call: Invocation) -> None:
    """Creates a token with the rights of policies, roles and identities.

    $ registry acl token create -description "shop" -policy-name shop -service-identity web
    """
    links = given_links(call)
    if not any(links.values()):
        raise CommandError(
            "Cannot create a token without specifying -policy-name, -policy-id, -role-name, "
            "-role-id, -service-identity, or -node-identity at least once"
        )
    fields = given_fields(
        call,
        AccessorID="accessor",
        SecretID="secret",
        Description="description",
        Local="local",
        ExpirationTTL="expires-ttl",
    )
    _show(call, TOKEN.create(call, fields | links))


@command("acl token clone [options]", ID, DESCRIPTION, FORMAT)
def clone(call: Invocation) -> None:
    """Creates a token with the same rights as another one."""
    path = TOKEN.path(_changed_id(call), "clone")
    with fails_as("Error cloning token"):
        token = call.client.put(path, json_body={"Description": call["description"]}).json()
    _show(call, token)


@command("acl token list [options]", *OUTPUT_FLAGS)
def list_tokens(call: Invocation) -> None:
    """Lists the tokens without their secrets, the newest first."""
    tokens = sorted(TOKEN.read_all(call), key=lambda one: (-one["CreateIndex"], one["AccessorID"]))
    shown = [_indexes_first(token) | {"Legacy": token.get("Legacy", False)} for token in tokens]
    show(call, shown, lambda token, meta: [*_lines(token, meta), ""])


@command(
    "acl token read [options] -id TOKENID",
    ID,
    switch("self", "Show the token of this request, which needs no rights."),
    *OUTPUT_FLAGS,
)
def read(call: Invocation) -> None:
    """Shows one token."""
    if call["self"]:
        with fails_as("Error reading token"):
            token = call.client.get(TOKEN.path("self")).json()
    else:
        token = TOKEN.read(call, TOKEN.chosen_id(call))
    _show(call, token)


@command(
    "acl token update [options]",
    ID,
    DESCRIPTION,
    switch("upgrade-legacy", "Remove the rules of a legacy token, so that it can have policies."),
    *MERGE_FLAGS.values(),
    *LINK_FLAGS,
    *ROLE_FLAGS,
    *OUTPUT_FLAGS,
)
def update(call: Invocation) -> None:
    """Changes a token. The given policies, roles and identities replace all current ones,
    unless a -merge flag keeps them.
    """
    accessor = _changed_id(call)
    token = TOKEN.read(call, accessor) | given_fields(call, Description="description")
    if call["upgrade-legacy"] and not token.pop("Rules", ""):
        raise CommandError("Can't use -upgrade-legacy on a non-legacy token")
    for name, links in given_links(call).items():
        token[name] = merged(token.get(name), links) if call[MERGE_FLAGS[name].name] else links
    _show(call, TOKEN.update(call, accessor, token))


@command("acl token delete [options] -id TOKEN", ID)
def delete(call: Invocation) -> None:
    """Deletes a token."""
    TOKEN.delete(call, TOKEN.chosen_id(call))


@command("acl set-agent-token [options] TYPE TOKEN")
def set_agent_token(call: Invocation) -> None:
    """Gives a token to a running agent. TYPE is default, agent, recovery (formerly master),
    replication, dns or config_file_service_registration.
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
    values = {
        "AccessorID": token["AccessorID"],
        "SecretID": token.get("SecretID"),
        "Description": token["Description"],
        "Local": token["Local"],
        "Auth Method": token.get("AuthMethod"),
        "Create Time": time_text(token.get("CreateTime")),
        "Expiration Time": time_text(token.get("ExpirationTime")),
        "Legacy": token.get("Legacy"),
        **meta,
    }
    rules = ["Rules:", token["Rules"]] if token.get("Rules") else []
    return [*labelled(values, 18), *link_lines(token), *rules]
