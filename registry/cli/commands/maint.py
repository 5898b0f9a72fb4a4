"""`maint`: shows or switches the maintenance mode of a node or a service."""

from typing import Any

from registry.cli.command import FORMAT, CommandError, Invocation, UsageError, command, fails_as
from registry.cli.on_call.leases import validate_not_leased
from registry.cli.on_call.out_of_service import read_for_hint
from registry.cli.on_call.screen import plain
from registry.cli.output import one_line, print_json, warn
from registry.client import ApiError, key_path
from registry.values.catalog import fold, is_maintenance_id
from registry.values.steering import is_drain_id
from registry.values.text.goflags import Flag, switch


@command(
    "maint [options]",
    switch("enable", "Enable maintenance mode."),
    switch("disable", "Disable maintenance mode."),
    FORMAT,
    Flag("reason", "Reason shown in the health check, with -enable.", default=""),
    Flag("service", "ID of a service; without it the whole node.", default=""),
    http="client",
    is_consuls=True,
    shown_by="maint",
)
def maint(call: Invocation) -> None:
    """Switches the maintenance mode of a node, or of one of its services, on or off.
    Without flags, lists the node and services in maintenance mode. `registry drain` lists
    all that is out of service in the datacenter.
    """
    enable = call["enable"]
    disable = call["disable"]
    service = call["service"]
    if enable and disable:
        raise CommandError("Only one of -enable or -disable may be provided")
    if not enable and call["reason"]:
        raise CommandError("Reason may only be provided with -enable")
    if "service" in call.flags.given and not service:  # probably a script's unset variable
        raise CommandError("The value of -service is empty: leave the flag out to mean the node")
    if enable or disable:
        if call.wants_json:
            raise UsageError("-format=json is for the list, without -enable or -disable")
        facts = call.agent_facts()
        _switch(call, "enabl" if enable else "disabl")
        if disable:
            _warn_of_drains(call, facts["Config"]["NodeName"])
    elif service:
        raise CommandError("Service requires either -enable or -disable")
    else:
        _show(call)


def _switch(call: Invocation, verb: str) -> None:
    service = call["service"]
    parameters = {
        "enable": "true" if call["enable"] else "false",
        "reason": call["reason"] or None,
    }
    path = "/v1/agent/maintenance"
    if service:
        path = key_path("/v1/agent/service/maintenance", service)
    with fails_as(f"Error {verb}ing {'service' if service else 'node'} maintenance"):
        try:
            call.client.put(path, parameters)
        except ApiError as error:
            if error.status == 404:
                validate_not_leased(call, service)
            raise
    if service:
        print(f'Service maintenance is now {verb}ed for "{service}"')
    else:
        print(f"Node maintenance is now {verb}ed")


def _warn_of_drains(call: Invocation, node: str) -> None:
    path = key_path("/v1/health/node", node)
    for check in read_for_hint(call, path, list[dict[str, Any]], stale=True) or ():
        name = check["ServiceID"]
        if is_drain_id(check["CheckID"]) and fold(call["service"]) in ("", fold(name)):
            warn(plain(f"Warning! {name} stays {check['Notes']}; see `registry undrain`."))


def _show(call: Invocation) -> None:
    node = call.agent_facts()["Config"]["NodeName"]
    with fails_as("Error getting checks"):
        checks = call.client.get("/v1/agent/checks").json()
    found = [
        {"Node": node, "ServiceID": check["ServiceID"], "Reason": check["Notes"]}
        for check_id, check in sorted(checks.items())
        if is_maintenance_id(check_id)
    ]
    if call.wants_json:
        print_json(found)
        return
    for each in found:
        reason = one_line(each["Reason"])
        if each["ServiceID"]:
            print(f"Service:\n  ID:     {one_line(each['ServiceID'])}\n  Reason: {reason}\n")
        else:
            print(f"Node:\n  Name:   {node}\n  Reason: {reason}\n")
