"""Finds service instances by their id alone, and tells when one registers or leaves.

Ids are hashed to a fixed number of buckets, each with a topic. So an agent waits for any number of
instances with one small read, and is rarely woken by unrelated instances.
"""

from collections.abc import Iterable, Iterator
from typing import Annotated, override

from registry.features.appconfig.tables.reports import ANY_SERVICE_LEVEL, BUCKETS, bucket_of
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import CatalogListener, Query, Transaction
from registry.state.catalog.records import INSTANCES, SERVICES, fold, get_check, get_node
from registry.state.indexes import last_indexes
from registry.state.level import LEVEL_TOPIC, reached_index
from registry.state.subjects import topic_index
from registry.state.tables import rows_under
from registry.state.topics import Topic
from registry.storage.keys import SEPARATOR, encode_part
from registry.storage.store import Reader
from registry.values.catalog import SERF_CHECK_ID, Service
from registry.values.fields.bounds import Bound


def bucket_topic(bucket: int) -> Topic:
    return ("config-instances", str(bucket))


def bucket_indexes(reader: Reader, buckets: Iterable[int]) -> list[int]:
    """Return the index at which an instance last registered or left, for each hash bucket.

    A snapshot restore counts as a change in all buckets. So does the finish of the upgrade after
    which the servers accept the reports of any service.
    """
    floor = max(last_indexes(reader).restore_index, reached_index(reader, ANY_SERVICE_LEVEL))
    return [max(floor, topic_index(reader, bucket_topic(each))) for each in buckets]


@CatalogListener
def after_command(tx: Transaction) -> None:
    for old, new in tx.catalog_changes:
        is_change = type(new or old) is Service and not (old and new and old.name == new.name)
        if is_change:
            tx.touch(bucket_topic(bucket_of((new or old).id)))


class WatchInstances(Query[list[int]], tag="config-watch-instances", frozen=True, kw_only=True):
    """Blocks until an instance whose id hashes to one of `buckets` registers or leaves.

    It returns only an index for each bucket, so it needs no permission.
    """

    buckets: Annotated[tuple[int, ...], Bound(max_length=BUCKETS)]

    authorize = any_token
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, list[int]]:
        indexes = bucket_indexes(reader, self.buckets)
        return max(indexes, default=0), indexes

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (LEVEL_TOPIC, *map(bucket_topic, self.buckets))


def is_loopback(address: str) -> bool:
    """Whether a client is on this host. A client on a unix socket has the address ""."""
    return address in ("", "::1") or address.startswith(("127.", "::ffff:127."))


def is_on_other_host(reader: Reader, service: Service, node: str) -> bool:
    """Whether the instance belongs to an agent on a different host than `node`.

    If so, a client that connects to `node` over loopback cannot be that instance. It may be a new
    instance that is about to register with the same id.
    """
    here = get_node(reader, node)
    there = get_node(reader, service.node)
    if not there or is_loopback(there.address) or (here and here.address == there.address):
        return False
    return get_check(reader, service.node, SERF_CHECK_ID) is not None


def with_ids(reader: Reader, ids: Iterable[str], service: str | None) -> Iterator[Service]:
    """Yield the instances with these ids, of one service or of all, and decode no other rows."""
    if wanted := {encode_part(fold(each)) for each in ids}:
        table = SERVICES.prefix if service is None else INSTANCES.key(fold(service))
        for key, raw in rows_under(reader, table):
            if key.partition(SEPARATOR)[2] in wanted:
                yield SERVICES.decode(raw)
