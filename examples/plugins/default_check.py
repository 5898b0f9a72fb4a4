"""Gives a TCP check to each service that has a port and no check.

    registry agent -dev -plugin-dir examples/plugins
    registry services register -name web -port 8080

Without a check, a service stays in discovery after its program has died. A service that does not
listen on TCP opts out with the metadata `default-check=off`. Install it on every agent.
"""

from typing import Any

from registry.hooks import ServiceTransform, hookimpl


def add_check(definition: dict[str, Any], source: str) -> dict[str, Any]:
    is_off = (definition.get("Meta") or {}).get("default-check") == "off"
    if is_off or definition.get("Check") or definition.get("Checks") or not definition.get("Port"):
        return definition
    host = definition.get("Address") or "localhost"
    address = f"[{host}]" if ":" in host else host
    check = {"Name": "Port is open", "TCP": f"{address}:{definition['Port']}", "Interval": "10s"}
    return {**definition, "Checks": [check]}


@hookimpl
def registry_service_transforms() -> list[ServiceTransform]:
    return [ServiceTransform(name="default-check", transform=add_check)]
