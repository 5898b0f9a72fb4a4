"""Converts the prepared queries of a Consul snapshot.

A query may have a token, and finds other instances without one of its conditions. So it is taken
exactly, or refused.
"""

from __future__ import annotations

from typing import Any, Final

from registry.features.queries.definitions import PreparedQuery
from registry.features.queries.state import CreateQuery, get_query
from registry.features.queries.validation import query_error
from registry.state.backup.consul.fields import Fields
from registry.state.backup.consul.importer import ConsulRecords, Importer, refuse_on
from registry.state.base import Refused
from registry.values.uuids import strict_uuid_error


def _query(importer: Importer, record: Any) -> None:
    fields = Fields(record)
    query_id, name = fields.take("ID", str), fields.take("Name", str)
    # The whole id allows the use of the query's token.
    with importer.record("prepared queries", name or f"{query_id[:8]}…", fields, exact=True):
        dns = fields.inner("DNS")
        query = fields.build(PreparedQuery, id=query_id, name=name, dns_ttl=dns.take("TTL", str))
        dns.finish()
        refuse_on(strict_uuid_error(query_id) or query_error(query))
        refuse_on(get_query(importer.tx, query_id) and "another one has the same id")
        if isinstance(refused := CreateQuery(query=query).apply(importer.tx), Refused):
            refuse_on(refused)


CONSUL_RECORDS: Final = ConsulRecords({7: _query})
