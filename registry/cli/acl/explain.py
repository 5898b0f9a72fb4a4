"""`registry acl explain` and `registry acl suggest`."""

from registry.api_objects.acl import ExplanationObject, RuleObject, SuggestionObject
from registry.cli.acl.objects import TOKEN, Fields, read_text
from registry.cli.acl.output import labelled
from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.denials import need_text, rule_text
from registry.cli.output import print_json, table, warn
from registry.cli.responses import decode
from registry.client import key_path
from registry.values.text.goflags import Flag
from registry.values.text.quote import quote

ACCESSOR = Flag("accessor", "The accessor of the token, or a unique prefix of it.", default="")


@command(
    "acl explain [options] [RESOURCE:ACCESS[:NAME]...]",
    ACCESSOR,
    Flag("rules", "Rules to try, alone or added to -accessor: text, @FILE, or - for stdin."),
    FORMAT,
    flags_anywhere=True,
    is_read=True,
)
def explain(call: Invocation) -> int:
    """Shows whether a token has a permission, and which rule decides. Nothing is changed.
    Without arguments it lists the rules. Without -accessor and -rules it is about your
    own token. The exit status is 2 if an access is denied.

    $ registry acl explain key:write:app/port service:read:web operator:read
    $ registry acl explain -accessor=6a1253d2 -rules=@more.hcl key:write-tree:app/
    """
    question: Fields = {"Requests": list(map(_request, call.arguments))}
    if call["rules"] is not None:
        question["Rules"] = read_text(call["rules"], "Error loading rules:")
    with fails_as("Error explaining the token"):
        if "accessor" in call.flags.given:
            question["AccessorID"] = TOKEN.full_id(call, call["accessor"])
        response = call.client.request("POST", "/v1/acl/explain", json_body=question)
        answer = decode(response.json(), ExplanationObject)
    if call.wants_json:
        print_json(answer)
    else:
        print(_explanation(answer))
    return 0 if all(each["Allowed"] for each in answer["Decisions"]) else 2


def _request(argument: str) -> Fields:
    if ":" not in argument:
        raise CommandError(f"{quote(argument)} is not RESOURCE:ACCESS:NAME, such as key:read:app/a")
    return dict(zip(("Resource", "Access", "Name"), argument.split(":", 2), strict=False))


def _explanation(answer: ExplanationObject) -> str:
    head = {
        "AccessorID": answer["AccessorID"] or None,
        "Default policy": answer["DefaultPolicy"],
        "Mode": "observe (rules are not enforced)" if answer["Mode"] == "observe" else None,
    }
    rows = [
        ["allowed" if each["Allowed"] else "denied", need_text(each), rule_text(each)]
        for each in answer["Decisions"]
    ] or [["Resource", "Name", "Access", "Policy"], *map(_rule_row, answer["Rules"])]
    return "\n".join([*labelled(head, 16), "", table(rows)])


def _rule_row(rule: RuleObject) -> list[str]:
    resource = rule["Resource"] + ("_prefix" if rule["Prefix"] else "")
    return [resource, quote(rule["Name"]), rule["Access"], rule["Policy"]]


@command("acl suggest [options]", ACCESSOR, FORMAT, is_read=True)
def suggest(call: Invocation) -> int:
    """Prints the smallest policy for what a token has done. Agents record this while they
    have acl.mode = "observe" or acl.record_usage = true. The exit status is 2 if the
    record is incomplete.

    $ registry acl suggest -accessor=6a1253d2 > web.hcl
    $ registry acl policy create -name=web -rules=@web.hcl
    """
    call.validate_argument_count(0)
    if not call["accessor"]:
        raise CommandError("Must specify the -accessor parameter")
    with fails_as("Error suggesting a policy"):
        accessor = TOKEN.full_id(call, call["accessor"])
        response = call.client.get(key_path("/v1/acl/suggest", accessor))
        answer = decode(response.json(), SuggestionObject)
    for server in answer["Servers"]:
        if server["Error"]:
            warn(f"Rules may be missing: server {server['Node']}: {server['Error']}")
    if call.wants_json:
        print_json(answer)
    elif recording := [server for server in answer["Servers"] if server["Since"]]:
        print(f"# What the token {accessor} has used.")
        for server in recording:
            print(f"# Server {quote(server['Node'])} has recorded since {server['Since']}.")
        print(answer["Rules"], end="")
    return 0 if answer["Complete"] else 2
