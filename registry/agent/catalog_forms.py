"""Convert the agent's services and checks to catalog records, and compare the two."""

from __future__ import annotations

from msgspec.structs import replace

from registry.agent.local.records import LocalCheck, LocalService
from registry.values.catalog import Check, Service, Weights


def catalog_service(service: LocalService) -> Service:
    given = service.definition
    return Service(
        id=given.id,
        name=given.name,
        kind=given.kind,
        tags=given.tags or None,
        address=given.address,
        tagged_addresses=given.tagged_addresses or None,
        meta=given.meta or None,
        port=given.port,
        ports=given.ports or None,
        weights=given.weights or Weights(),
        enable_tag_override=given.enable_tag_override,
        proxy=given.proxy,
        connect=given.connect,
    )


def catalog_check(check: LocalCheck, node: str) -> Check:
    return Check(
        check_id=check.check_id,
        name=check.name,
        node=node,
        status=check.status,
        notes=check.definition.notes,
        output=check.output,
        service_id=check.service_id,
        service_name=check.service_name,
        service_tags=check.service_tags or None,
        type=check.type_name,
    )


def same_service(ours: Service, theirs: Service) -> bool:
    """Compare without the fields that the catalog adds; empty and missing values are equal."""
    return _plain(ours) == _plain(theirs)


def _plain(service: Service) -> Service:
    return replace(
        service,
        node="",
        tags=service.tags or None,
        ports=service.ports or None,
        tagged_addresses=service.tagged_addresses or None,
        meta=service.meta or None,
        proxy=service.proxy or None,
        connect=service.connect or None,
        create_index=0,
        modify_index=0,
    )


def same_check(ours: LocalCheck, theirs: Check) -> bool:
    """Compare without the name and tags of the service, which the catalog adds itself.

    If a changed output is still held back, the output is not compared either.
    """
    output = theirs.output if ours.output_due is not None else ours.output
    return (
        ours.check_id, ours.name, ours.status, ours.definition.notes,
        output, ours.service_id, ours.type_name,
    ) == (
        theirs.check_id, theirs.name, theirs.status, theirs.notes,
        theirs.output, theirs.service_id, theirs.type,
    )  # fmt: skip
