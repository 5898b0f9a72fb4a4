"""Chooses the topics of one stream for any number of queries, and finds the queries of an event."""

from collections.abc import Collection, Iterable, Iterator
from typing import Final
from urllib.parse import quote

from registry.cli.template.queries import Query
from registry.values.catalog import SERVERS_SERVICE_ID, fold
from registry.values.sizes import limits

#: With more services, the stream follows all. It then need not start again for each new service.
_NAMED_SERVICES_MAX: Final = 100
#: The room for the services in the stream's URL, and likewise for the keys.
_URL_BYTES_MAX: Final = limits.URL.maximum // 4
#: A stream needs a topic. Any topic tells of outages and of new permissions.
_ANY_TOPIC: Final = f"service:{SERVERS_SERVICE_ID}"


def is_streamed(query: Query) -> bool:
    """The stream has no configurations, and its lists of services and nodes include all checks."""
    return query.kind in ("service", "key", "prefix") and not query.reads_configuration


def topics_for(queries: Iterable[Query]) -> list[str]:
    streamed = list(filter(is_streamed, queries))
    services = {f"service:{query.name}" for query in streamed if query.kind == "service"}
    if not _fit(services, _NAMED_SERVICES_MAX):
        services = {"instances"}
    keys = _key_topics([query for query in streamed if query.kind != "service"])
    return sorted(services | keys) or [_ANY_TOPIC]


def _key_topics(queries: Collection[Query]) -> set[str]:
    """Return a topic for each key and prefix. If they are too many, follow their directories."""
    topics = {f"{'key' if query.kind == 'key' else 'names'}:{query.name}" for query in queries}
    directories = {tuple(query.name.split("/")[:-1]) for query in queries}
    depth = max(map(len, directories), default=0)
    while not _fit(topics, limits.TOPICS.maximum - 1):
        topics = {"names:" + "/".join((*parts[:depth], "")) for parts in directories}
        depth -= 1
    return topics


def _fit(topics: Collection[str], count_max: int) -> bool:
    sizes = (len(quote(topic, safe="", errors="surrogateescape")) for topic in topics)
    return len(topics) <= count_max and sum(sizes) <= _URL_BYTES_MAX


def queries_of(topic: str, item: str) -> Iterator[Query]:
    """Yield each folded query whose result may contain this item of a topic."""
    if topic.startswith(("service:", "instances")):
        yield Query("service", fold(item))
        return
    yield Query("key", item)
    for length in range(len(item) + 1):
        yield Query("prefix", item[:length])
