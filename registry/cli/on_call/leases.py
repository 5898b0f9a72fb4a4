"""What commands say about leases."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import msgspec

from registry.cli.command import CommandError, Invocation
from registry.cli.on_call import screen
from registry.cli.on_call.reading import Reader
from registry.errors import RegistryError
from registry.values.capacity import Fact
from registry.values.catalog import fold
from registry.values.leases import lease_check_id, lease_node

TITLE = "Overdue leases that still count"


class Doubt(Fact, frozen=True):
    service: str
    overdue: int
    seconds_left: int

    def cells(self) -> list[str]:
        text = f"many ran out together, so they are kept for up to {self.seconds_left} s"
        hint = "check that they run and reach an agent"
        return [self.service, screen.counted(self.overdue, "instance"), f"{text}: {hint}"]


def doubts_of(reader: Reader, service: str, entries: Sequence[Any]) -> list[Doubt]:
    """`entries` are the service's instances in the health API."""
    if all(each["Node"]["Node"] != lease_node(service) for each in entries):
        return []
    found = reader.part("leases", "/v1/lease/doubts", needs_leader=True)
    doubts = msgspec.convert(found or [], list[Doubt])
    return [each for each in doubts if fold(each.service) == fold(service)]


def validate_not_leased(call: Invocation, service_id: str) -> None:
    """For an id that the agent lacks: raise `CommandError` with the remedy if a lease has it."""
    wanted, found = {"filter": f"CheckID == {json.dumps(lease_check_id(service_id))}"}, None
    with suppress(RegistryError):
        found = call.client.get("/v1/health/state/any", wanted).json()
    if found:
        raise CommandError(
            f'No agent holds "{service_id}", which has a lease: take it out with `registry drain`,'
            " or remove it with PUT /v1/lease/deregister"
        )
