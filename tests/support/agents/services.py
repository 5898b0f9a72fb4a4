"""Registers services over HTTP, for tests that are not async. Async tests have `Guarded.register`.

`fields` are further fields of the service, spelled as in the API: `Port=80, Tags=["blue"]`.
"""

from registry.client import Client


def register(client: Client, name: str, **fields: object) -> None:
    """Register a service with the agent, which adds it to the catalog."""
    client.put("/v1/agent/service/register", json_body={"Name": name, **fields})


def register_node(
    client: Client,
    node: str,
    address: str,
    service: str,
    status: str | None = "passing",
    **fields: object,
) -> None:
    """Write a node with a service straight into the catalog. With `status=None` it has no check."""
    body = {"Node": node, "Address": address, "Service": {"Service": service, **fields}}
    check = {"Check": {"Name": "up", "Status": status}} if status else {}
    client.put("/v1/catalog/register", json_body={**body, **check})
