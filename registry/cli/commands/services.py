"""`services register` and `deregister`: with definition files or with flags."""

from contextlib import suppress
from typing import Any

from registry.cli.command import CommandError, Invocation, command, fails_as
from registry.cli.existence import may_exist
from registry.cli.on_call.leases import validate_not_leased
from registry.client import ApiError, key_path
from registry.errors import RegistryError
from registry.values.text.goflags import Flag, integer, pairs_flag

ID_FLAG = Flag("id", "ID of the service; default: its name.", default="")


@command(
    "services register [options] [FILE...]",
    ID_FLAG,
    Flag("name", "Name of the service.", default=""),
    Flag("address", "Address of the service; default: the node's.", default=""),
    Flag("port", "Port of the service.", integer, 0),
    Flag("socket", "Path of the service's Unix socket.", default=""),
    Flag("kind", "Kind of the service.", default=""),
    pairs_flag("meta", "Metadata; repeatable."),
    Flag("tag", "Tag; repeatable.", repeat=True),
    pairs_flag("tagged-address", "Further address; repeatable.", metavar="key=address[:port]"),
    is_consuls=True,
    shown_by="catalog services",
)
def register(call: Invocation) -> None:
    """Registers services with the agent, from definition files or from flags.

    $ registry services register web.json
    $ registry services register -name=web -port=80
    """
    addresses = dict(_tagged_address(*given) for given in call["tagged-address"])
    if not call.arguments and not call["name"]:
        raise CommandError("Service registration requires at least one argument or flags.")
    if call.arguments and call["name"]:
        raise CommandError("Service registration requires arguments or -id, not both.")
    bodies = _from_files(call.arguments) if call.arguments else [_from_flags(call, addresses)]
    for body in bodies:
        name = body.get("Name", "")  # if it is missing, the agent rejects the service
        with fails_as(f'Error registering service "{name}"'):
            call.client.put("/v1/agent/service/register", json_body=body)
        print(f"Registered service: {name}")


@command(
    "services deregister [options] [FILE...]", ID_FLAG, is_consuls=True, shown_by="catalog services"
)
def deregister(call: Invocation) -> None:
    """Deregisters services from the agent: those of definition files, or one by -id."""
    if not call.arguments and not call["id"]:
        raise CommandError("Service deregistration requires at least one argument or -id.")
    if call.arguments and call["id"]:
        raise CommandError("Service deregistration requires arguments or -id, not both.")
    found = [("", call["id"])]
    if call.arguments:
        bodies = _from_files(call.arguments)
        names = [(body.get("Name", ""), body.get("ID", "")) for body in bodies]
        found = [(name, given or name) for name, given in names if given or name]
    unknown = []
    listed = {}
    if len(found) > 1:  # one request in place of one for each service
        with suppress(RegistryError):
            listed = call.client.get("/v1/agent/services").json()
    for name, service_id in found:
        # Existing scripts expect "registering" here, and an empty name with -id.
        with fails_as(f'Error registering service "{name}"'):
            path = key_path("/v1/agent/service", service_id)
            is_known = listed.pop(service_id, None) or may_exist(call.client, path)
            try:
                call.client.put(key_path("/v1/agent/service/deregister", service_id))
            except ApiError as error:
                if error.status == 404:
                    validate_not_leased(call, service_id)
                raise
        if not is_known:
            unknown.append(service_id)
            continue
        print(f"Deregistered service: {service_id}")
    if unknown:
        raise CommandError(f"Error! This agent has no service with the ID: {', '.join(unknown)}")


def _from_flags(call: Invocation, addresses: dict[str, Any]) -> dict[str, Any]:
    body: dict[str, Any] = {
        "ID": call["id"],
        "Name": call["name"],
        "Kind": call["kind"],
        "Address": call["address"],
        "Port": call["port"],
        "SocketPath": call["socket"],
        "Tags": call["tag"],
        "Meta": dict(call["meta"]),
        "TaggedAddresses": addresses,
    }
    return {name: value for name, value in body.items() if value}


def _tagged_address(name: str, value: str) -> tuple[str, dict[str, Any]]:
    host, colon, port = value.rpartition(":")
    if not colon or (":" in host and not host.endswith("]")):
        return name, {"Address": value.strip("[]"), "Port": 0}
    if not (port.isascii() and port.isdigit()):
        raise CommandError(
            f'Invalid Tagged Address: strconv.Atoi: parsing "{port}": invalid syntax'
        )
    return name, {"Address": host.strip("[]"), "Port": int(port)}


def _from_files(paths: list[str]) -> list[dict[str, Any]]:
    from registry.cli.service_files import registrations  # flags need no parser

    return registrations(paths)
