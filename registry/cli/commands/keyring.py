"""`keyring`: manages the encryption keys of gossip."""

from typing import Any

from registry.cli.command import FORMAT, CommandError, Invocation, UsageError, command, fails_as
from registry.cli.output import print_json, say_outline
from registry.errors import RegistryError
from registry.values.text.goflags import Flag, integer, switch

PATH = "/v1/operator/keyring"
RELAY_FACTOR_MAX = 5

#: Flag -> HTTP method, and the text that is printed first.
_CHANGES = {
    "install": ("POST", "Installing new gossip encryption key..."),
    "use": ("PUT", "Changing primary gossip encryption key..."),
    "remove": ("DELETE", "Removing gossip encryption key..."),
}

#: Flag -> the response field that has the keys to list, and their description in the output.
_LISTS = {
    "list": ("Keys", "encryption keys"),
    "list-primary": ("PrimaryKeys", "primary encryption keys"),
}


@command(
    "keyring [options]",
    FORMAT,
    Flag("install", "Add a key; it is not used before -use.", default="", metavar="key"),
    switch("list", "List the keys and how many nodes have them."),
    switch("list-primary", "List the keys and how many nodes encrypt with them."),
    switch("local-only", "Ask only this datacenter, with -list or -list-primary."),
    Flag("relay-factor", "Nodes to relay answers through, 0 to 5.", integer, 0),
    Flag("remove", "Remove a key that is not in use.", default="", metavar="key"),
    Flag("use", "Encrypt with this installed key.", default="", metavar="key"),
    http="client",
    is_consuls=True,
    shown_by="keyring -list",
)
def keyring(call: Invocation) -> None:
    """Manages the keys that gossip is encrypted with, on all nodes at once. To change the key:
    install the new one, use it, remove the old one; check with -list after each step.
    """
    actions = [flag for flag in (*_CHANGES, *_LISTS) if call[flag]]
    if not actions:
        raise UsageError("One of -list, -list-primary, -install, -use and -remove is required")
    if len(actions) > 1:
        raise CommandError("Only a single action is allowed")
    [action] = actions
    if not 0 <= call["relay-factor"] <= RELAY_FACTOR_MAX:
        raise CommandError(
            f"Error parsing relay factor: Relay factor must be in range: [0, {RELAY_FACTOR_MAX}]"
        )
    if call["local-only"] and action not in _LISTS:
        raise CommandError(
            "Error validating local-only: local-only can only be set for list requests"
        )
    if call.wants_json and action not in _LISTS:
        raise UsageError("-format=json needs -list or -list-primary")
    parameters = {"relay-factor": call["relay-factor"] or None}
    with fails_as("error"):
        if action in _LISTS:
            _list(call, parameters, *_LISTS[action])
        else:
            method, about = _CHANGES[action]
            say_outline(about)
            is_known = action != "remove" or _may_be_installed(call, call[action])
            call.client.request(method, PATH, parameters, json_body={"Key": call[action]})
            if not is_known:
                raise CommandError("Error! Nothing was removed: no agent has this key; see -list")


def _may_be_installed(call: Invocation, key: str) -> bool:
    try:
        return any(key in pool["Keys"] for pool in call.client.get(PATH).json())
    except RegistryError:  # the removal reports it
        return True


def _list(call: Invocation, parameters: dict[str, Any], field: str, what: str) -> None:
    parameters["local-only"] = "true" if call["local-only"] else None
    if call.wants_json:
        print_json(call.client.get(PATH, parameters).json())
        return
    say_outline(f"Gathering installed {what}...")
    for pool in call.client.get(PATH, parameters).json():
        print()
        print(f"{_pool_name(pool)}:")
        for node, message in sorted((pool["Messages"] or {}).items()):
            print(f"\t{node}: {message}")
        for key, nodes in sorted(pool[field].items()):
            print(f"  {key} [{nodes}/{pool['NumNodes']}]")


def _pool_name(pool: dict[str, Any]) -> str:
    if pool["WAN"]:
        return "WAN"
    segment = f" [{pool['Segment']}]" if pool.get("Segment") else ""
    return f"{pool['Datacenter']} (LAN){segment}"
