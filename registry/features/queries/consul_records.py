"""Converts the prepared queries of a Consul snapshot.

A query is imported exactly, or refused. Dropping a condition would make it return other instances,
possibly with the rights of its stored token. A template above a limit is imported with a warning,
because it returns only an error.
"""

from typing import Any, Final

from msgspec.structs import replace

from registry.errors import TooLarge
from registry.features.queries.definitions import Failover, PreparedQuery
from registry.features.queries.state import QUERIES, CreateQuery, get_query
from registry.features.queries.validation import query_error
from registry.state.backup.consul.exporter import Exporter
from registry.state.backup.consul.fields import Fields
from registry.state.backup.consul.importer import ConsulRecords, Importer, refuse_on
from registry.state.base import Refused
from registry.values.text.uuids import strict_uuid_error

_QUERY: Final = 7


def _label(query_id: str, name: str) -> str:
    """Name a query in the report.

    The full id is left out, because anybody who knows it can run the query with its stored token.
    """
    return name or f"{query_id[:8]}…"


def _query(importer: Importer, record: Any) -> None:
    fields = Fields(record)
    query_id = fields.take("ID", str)
    name = fields.take("Name", str)
    with importer.record("prepared queries", _label(query_id, name), fields, exact=True):
        dns = fields.inner("DNS")
        query = fields.build(PreparedQuery, id=query_id, name=name, dns_ttl=dns.take("TTL", str))
        dns.finish()
        refuse_on(strict_uuid_error(query_id))
        try:
            refuse_on(query_error(query))
        except TooLarge as error:
            importer.warn("prepared queries", _label(query_id, name), f"fails when used: {error}")
        refuse_on(get_query(importer.tx, query_id) and "another one has the same id")
        if isinstance(refused := CreateQuery(query=query).apply(importer.tx), Refused):
            refuse_on(refused)


def _write(exporter: Exporter) -> None:
    for query in exporter.scan(QUERIES):
        label = _label(query.id, query.name)
        pattern = query.template.regexp
        service = query.service
        # Skip patterns that Consul's restore cannot compile. Go lacks `\C`, and older versions lack
        # `(?<name>`.
        if "\\C" in pattern or ("(?<" in pattern and exporter.is_before(1, 19)):
            exporter.skip("prepared queries", label, "this Consul cannot compile their Regexp")
            continue
        with exporter.record("prepared queries", label):
            if (old := service.failover).targets and exporter.is_before(1, 14):
                exporter.warn("the Targets of their failover become Datacenters")
                new = Failover(nearest_n=old.nearest_n, datacenters=tuple(old.named_datacenters()))
                service = replace(service, failover=new)
            fields = exporter.fields(replace(query, service=service), "dns_ttl")
            exporter.write(_QUERY, fields | {"DNS": {"TTL": query.dns_ttl}})
    exporter.write_index("prepared-queries")


CONSUL_RECORDS: Final = ConsulRecords({_QUERY: _query}, write=_write)
