"""`provider=azure`: the network interfaces with a tag, or those of a scale set."""

import logging
import os
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from registry.hooks import DiscoveryFailed

from .common import (
    TIMEOUT_S,
    ApiRefused,
    Arguments,
    fails_with,
    pages,
    unknown_arguments,
    validate_installed,
)

BY_TAG = {"tag_name", "tag_value"}
BY_SCALE_SET = {"resource_group", "vm_scale_set"}
#: The environment variables that replace missing arguments.
VARIABLES = {
    "subscription_id": "ARM_SUBSCRIPTION_ID",
    "tenant_id": "ARM_TENANT_ID",
    "client_id": "ARM_CLIENT_ID",
    "secret_access_key": "ARM_CLIENT_SECRET",
}
ARGUMENTS = (*sorted(BY_TAG), *sorted(BY_SCALE_SET), *VARIABLES, "endpoint")
ENDPOINT = "https://management.azure.com"
#: The newest version that lists the interfaces of scale sets.
API_VERSION = "2018-10-01"
#: The machines of such a scale set have ordinary interfaces, which the scale set does not list.
FLEXIBLE = "for a Flexible scale set, tag its network interfaces, and give tag_name and tag_value"
#: Short timeouts and no retries, since the agent retries the join itself.
LIMITS = {"connection_timeout": TIMEOUT_S, "read_timeout": TIMEOUT_S, "retry_total": 0}

# The library would print each failure again, on several lines and outside of the agent's log.
logging.getLogger("azure").addHandler(logging.NullHandler())


def validate(arguments: Arguments) -> list[str]:
    validate_installed("azure", "azure-identity", "azure.identity")
    if arguments.keys() & (BY_TAG | BY_SCALE_SET) not in (BY_TAG, BY_SCALE_SET):
        raise DiscoveryFailed(
            "give either tag_name and tag_value, or resource_group and vm_scale_set"
        )
    return unknown_arguments(arguments, ARGUMENTS)


def discover(arguments: Arguments) -> list[str]:
    arguments = {key: os.environ.get(name, "") for key, name in VARIABLES.items()} | {**arguments}
    if not arguments["subscription_id"]:
        raise DiscoveryFailed("give subscription_id, or set ARM_SUBSCRIPTION_ID")
    tag = arguments.get("tag_name")
    remedy = "check the network, the credentials, and the permission Microsoft."
    if tag:
        remedy += "Network/networkInterfaces/read"
    else:
        remedy += f"Compute/virtualMachineScaleSets/*/read; {FLEXIBLE}"
    with fails_with(remedy):
        addresses = [
            address
            for page in _interface_pages(arguments)
            for interface in page["value"]
            if not tag or (interface.get("tags") or {}).get(tag) == arguments["tag_value"]
            for each in interface["properties"].get("ipConfigurations", ())
            if (address := each["properties"].get("privateIPAddress"))
        ]
    if not (addresses or tag):
        raise DiscoveryFailed(f"the scale set lists no network interface; {FLEXIBLE}")
    return addresses


def _interface_pages(arguments: Arguments) -> Iterator[Any]:
    from azure.core import PipelineClient
    from azure.core.pipeline.policies import BearerTokenCredentialPolicy
    from azure.core.rest import HttpRequest

    endpoint = arguments.get("endpoint", ENDPOINT).rstrip("/")
    first = f"{endpoint}{_path(arguments)}?api-version={API_VERSION}"

    def read(link: str) -> Any:
        response = client.send_request(HttpRequest("GET", link or first))
        if response.status_code != 200:
            raise ApiRefused(response.status_code, response.text())
        return response.json()

    with _credential(arguments) as credential:
        policy = BearerTokenCredentialPolicy(credential, f"{endpoint}/.default")
        with PipelineClient(endpoint, policies=[policy], **LIMITS) as client:
            yield from pages(read, lambda page: page.get("nextLink"))


def _path(arguments: Arguments) -> str:
    subscription = f"/subscriptions/{quote(arguments['subscription_id'])}"
    if "vm_scale_set" not in arguments:
        return f"{subscription}/providers/Microsoft.Network/networkInterfaces"
    return (
        f"{subscription}/resourceGroups/{quote(arguments['resource_group'])}/providers/"
        f"Microsoft.Compute/virtualMachineScaleSets/{quote(arguments['vm_scale_set'])}"
        "/networkInterfaces"
    )


def _credential(arguments: Arguments) -> Any:
    """Take credentials from the arguments, else Azure's variables, else the managed identity."""
    from azure.identity import ClientSecretCredential, ManagedIdentityCredential

    given = [arguments[key] for key in ("tenant_id", "client_id", "secret_access_key")]
    own = [os.environ.get(f"AZURE_{name}") for name in ("TENANT_ID", "CLIENT_ID", "CLIENT_SECRET")]
    for client in (given, own):
        if all(client):
            # Turn off instance discovery: it calls public Azure, which may be unreachable.
            return ClientSecretCredential(*client, disable_instance_discovery=True, **LIMITS)
    return ManagedIdentityCredential(client_id=os.environ.get("AZURE_CLIENT_ID"), **LIMITS)
