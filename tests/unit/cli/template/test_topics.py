"""One stream covers any number of queries."""

import pytest

from registry.cli.template.queries import Query
from registry.cli.template.topics import queries_of, topics_for
from registry.values.sizes import limits


def test_few_queries_have_a_topic_each():
    queries = [Query("service", "web"), Query("key", "a/b"), Query("prefix", "c/"), Query("nodes")]
    assert topics_for(queries) == ["key:a/b", "names:c/", "service:web"]


@pytest.mark.parametrize(
    ("name", "topics"),
    [("lb/{}/weight", ["names:lb/"]), ("lb/w/{}", ["names:lb/w/"]), ("{}", ["names:"])],
)
def test_many_keys_are_followed_by_their_directory(name, topics):
    queries = [Query("key", name.format(number)) for number in range(1000)]
    queries += (Query("service", str(number)) for number in range(1000))
    assert topics_for(queries) == ["instances", *topics]


def test_the_topics_stay_within_the_limit():
    services = [Query("service", str(number)) for number in range(1000)]
    for count in (99, 100, 101):
        keys = [Query("key", f"{number}/a") for number in range(count)]
        assert len(topics_for(keys + services)) <= limits.TOPICS.maximum


@pytest.mark.parametrize(("kind", "topic"), [("service", "instances"), ("key", "names:lb/")])
def test_long_names_do_not_make_the_url_too_long(kind, topic):
    queries = [Query(kind, f"lb/{number}{'é' * 500}") for number in range(30)]
    assert topics_for(queries) == [topic]


def test_a_key_concerns_itself_and_each_prefix():
    queries = set(queries_of("names:a", "a/b"))
    assert {Query("key", "a/b"), Query("prefix", ""), Query("prefix", "a/")} <= queries
    assert queries.isdisjoint({Query("key", "a"), Query("prefix", "a/c"), Query("service", "a/b")})
