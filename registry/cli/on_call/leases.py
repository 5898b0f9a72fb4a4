"""Explains the error when a command asks an agent about an instance that only has a lease."""

import json
from contextlib import suppress

from registry.cli.command import CommandError, Invocation
from registry.errors import RegistryError
from registry.values.leases import lease_check_id


def validate_not_leased(call: Invocation, service_id: str) -> None:
    """Raise `CommandError` with advice if this id belongs to a leased instance."""
    wanted = {"filter": f"CheckID == {json.dumps(lease_check_id(service_id))}"}
    found = None
    with suppress(RegistryError):
        found = call.client.get("/v1/health/state/any", wanted).json()
    if found:
        raise CommandError(
            f'No agent holds "{service_id}", which has a lease: take it out with `registry drain`,'
            " or remove it with PUT /v1/lease/deregister"
        )
