"""The filter language: matches of expressions, and errors."""

import asyncio
import time
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from registry.http.api import HttpError
from registry.http.requests.filter import TOO_LARGE
from registry.http.schemas.catalog_objects import (
    InstanceObject,
    NodeServiceObject,
    ServiceNodeObject,
)
from registry.server.reads import filters
from registry.server.reads.filters import DEPTH_MAX, LENGTH_MAX
from support.http_api.filters import compile_filter
from support.runs.campaign import assert_in_time

PREFIX = "Failed to create boolean expression evaluator: "

ITEM: dict[str, Any] = {
    "ID": "",
    "Node": "n-a",
    "Address": "10.9.0.1",
    "TaggedAddresses": None,
    "NodeMeta": {"os": "linux", "odd-key": "x"},
    "ServiceID": "s1",
    "ServiceTags": ["primary", "v1"],
    "ServiceTaggedAddresses": {"lan": {"Address": "10.9.0.1", "Port": 80}},
    "ServiceWeights": {"Passing": 2, "Warning": 1},
    "ServiceMeta": {},
    "ServicePort": 80,
    "ServiceEnableTagOverride": False,
    "ServiceProxy": {"Upstreams": [{"DestinationName": "db"}, {"DestinationName": "mq"}]},
    "ServiceConnect": {},
}


@pytest.mark.parametrize(
    ("expression", "kept"),
    [
        ('ServiceID == "s1"', True),
        ("ServiceID != s1", False),
        ("ServicePort == 80", True),
        ('ServicePort == "0x50"', True),
        ("ServicePort != 81", True),
        ('"primary" in ServiceTags', True),
        ("primary not in ServiceTags", False),
        ("ServiceTags contains v1", True),
        ("ServiceTags not contains v2", True),
        ("ServiceTags is not empty", True),
        ("ServiceMeta is empty", True),
        ("TaggedAddresses is empty", True),
        ("os in NodeMeta", True),
        ("NodeMeta contains none", False),
        ("Address contains 9.0", True),
        ("0.1 in Address", True),
        ('ServiceKind == ""', True),
        ('Address matches "^10\\\\.9"', True),
        ("Node matches `-a$`", True),
        ("Node not matches `-a$`", False),
        ("NodeMeta.os == linux", True),
        ('NodeMeta["odd-key"] == x', True),
        ("NodeMeta.none == x", False),
        ("NodeMeta.none != x", True),
        ('NodeMeta.none == ""', False),
        ("NodeMeta.none matches x", True),
        ("NodeMeta.none not matches x", True),
        ("x in NodeMeta.none", False),
        ("x not in NodeMeta.none", True),
        ("ServiceTaggedAddresses.lan.Port == 80", True),
        ("ServiceTaggedAddresses.wan.Port == 80", False),
        ("lan in ServiceTaggedAddresses", True),
        ("ServiceWeights.Passing == 2", True),
        ("ServiceEnableTagOverride == false", True),
        ("ServiceConnect.Native == false", True),
        ("ServiceProxy.Upstreams.DestinationName == mq", True),
        ("ServiceProxy.Upstreams.DestinationName == none", False),
        ("ServiceProxy.Upstreams is not empty", True),
        ("ServiceProxy.Expose.Paths is empty", True),
        ("ServiceID == s1 and ServicePort == 81", False),
        ("ServiceID == s1 or ServicePort == 81", True),
        ("ServiceID == no and ServiceID == s1 or ServicePort == 80", True),
        ("ServiceID == s1 or ServiceID == s1 and ServicePort == 1", True),
        ("(ServiceID == s1 or ServiceID == s1) and ServicePort == 1", False),
        ("not ServiceID == s1 or ServicePort == 80", True),
        ("not (ServiceID == s1 or ServicePort == 80)", False),
        ("not not ServiceID == s1", True),
        ("  ServiceID\n ==\ts1  ", True),
        ("(ServiceID==s1)", True),
        ('ServiceID == "s\\u0031"', True),
        ('ServiceID == "s\\061"', True),
        ('NodeMeta[ "odd-key" ] == x', True),
        ("( ServiceID == s1 ) and\t( ServicePort == 80 )", True),
        ("not ServiceID == and", True),
        ("ServiceTags is  not\nempty", True),
        ("", True),
    ],
)
def test_matches_of_expressions(expression: str, kept: bool) -> None:
    assert compile_filter(expression, ServiceNodeObject)(ITEM) is kept


def test_a_list_of_objects_matches_if_any_object_does() -> None:
    item = {"Checks": [{"Status": "passing"}, {"Status": "critical"}]}
    for status, kept in (("passing", True), ("critical", True), ("warning", False)):
        assert compile_filter(f"Checks.Status == {status}", InstanceObject)(item) is kept
    assert compile_filter("Checks.Status != passing", InstanceObject)(item) is True
    assert compile_filter("Checks.Status != passing", InstanceObject)({"Checks": []}) is False


@pytest.mark.parametrize(
    ("expression", "reason"),
    [
        ("NoSuchField == x", 'Selector "NoSuchField" is not valid'),
        ("serviceid == x", 'Selector "serviceid" is not valid'),
        ("ServiceID.x == x", 'Selector "ServiceID.x" is not valid'),
        ("ServiceWeights.Odd == 1", 'Selector "ServiceWeights.Odd" is not valid'),
        ("ServiceTags == x", 'Invalid match operator "Equal" for selector "ServiceTags"'),
        ("ServiceWeights == 1", 'Invalid match operator "Equal" for selector "ServiceWeights"'),
        ("ServicePort is empty", 'Invalid match operator "Is Empty" for selector "ServicePort"'),
        ('ServicePort matches "8"', 'Invalid match operator "Matches" for selector "ServicePort"'),
        ("x in ServicePort", 'Invalid match operator "In" for selector "ServicePort"'),
        ("ServicePort contains x", 'Invalid match operator "In" for selector "ServicePort"'),
        (
            "ServicePort == abc",
            'Failed to coerce value "abc" for selector "ServicePort": '
            'strconv.ParseInt: parsing "abc": invalid syntax',
        ),
        (
            "ServiceEnableTagOverride == maybe",
            'Failed to coerce value "maybe" for selector "ServiceEnableTagOverride": '
            'strconv.ParseBool: parsing "maybe": invalid syntax',
        ),
        (
            'ServiceID matches "("',
            'Failed to compile regular expression "(": error parsing regexp: '
            "missing closing ): `(`",
        ),
        ('ServiceID == "\\q"', "invalid syntax"),
        ('ServiceID == "\\ud800"', "invalid syntax"),
        ('ServiceID == "a\nb"', "invalid syntax"),
        ('ServiceID == "a\\"', "invalid syntax"),
        ('NodeMeta["a\\"] == x', "invalid syntax"),
        ("ID is empty", 'Invalid match operator "Is Empty" for selector "ID"'),
        ("NodeMeta.os is empty", 'Invalid match operator "Is Empty" for selector "NodeMeta.os"'),
        ('ServiceProxy["a b`"] == 1', 'Selector "ServiceProxy.a b`" is not valid'),
        ('ServiceProxy[`a"`] == 1', 'Selector "ServiceProxy.a\\"" is not valid'),
    ],
)
def test_invalid_expressions(expression: str, reason: str) -> None:
    with pytest.raises(HttpError) as refused:
        compile_filter(expression, ServiceNodeObject)
    assert (refused.value.status, refused.value.text) == (500, PREFIX + reason)


@pytest.mark.parametrize(
    "expression",
    [
        "ServiceID ==",
        "== s1",
        "ServiceID = s1",
        "ServiceID == s1 and",
        "(ServiceID == s1",
        '"s1',
        "ServicePort == 0x50",
        "ServiceID == 's1'",
        "ServiceID == s1 ServiceID == s2",
        "ServiceID",
        "not",
        " ",
        "not(ServiceID == s1)",
        "(ServiceID == s1)and (ServicePort == 80)",
        "(ServiceID == s1) or(ServicePort == 80)",
        '"primary"in ServiceTags',
        '"primary" in"x"',
        'ServiceTags contains"primary"',
        'NodeMeta ["os"] == linux',
        "NodeMeta .os == linux",
        "NodeMeta['os'] == linux",
        "ServiceTags isempty",
        "ServiceTags is emptyx",
        "ServiceID == s1 AND ServicePort == 80",
        'ServiceID == "a\\"b"',
    ],
)
def test_syntax_errors(expression: str) -> None:
    with pytest.raises(HttpError) as refused:
        compile_filter(expression, ServiceNodeObject)
    assert refused.value.status == 500
    assert refused.value.text.startswith(PREFIX)
    assert len(refused.value.text) < 200


def nested(depth: int) -> str:
    return "(" * depth + "ServiceID == s1" + ")" * depth


@pytest.mark.parametrize(
    ("expression", "reason"),
    [
        pytest.param("x" * 1_000_000, f"longer than {LENGTH_MAX} characters", id="a megabyte"),
        pytest.param(nested(10_000), f"longer than {LENGTH_MAX} characters", id="10,000 deep"),
        pytest.param(nested(DEPTH_MAX + 1), f"nested deeper than {DEPTH_MAX}", id="too deep"),
        pytest.param(nested(4000), f"nested deeper than {DEPTH_MAX}", id="as deep as is long"),
        pytest.param(
            "not " * 2000 + "ServiceID == s1", f"nested deeper than {DEPTH_MAX}", id="negated"
        ),
    ],
)
def test_limits(expression: str, reason: str) -> None:
    started = time.perf_counter()
    with pytest.raises(HttpError) as refused:
        compile_filter(expression, ServiceNodeObject)
    assert (refused.value.status, refused.value.text) == (400, f"{TOO_LARGE}: {reason}")
    assert_in_time(time.perf_counter() - started, 2, "the refusal")  # parsing would take minutes


def test_expressions_within_the_limits() -> None:
    for expression in (
        nested(DEPTH_MAX),
        "(ServiceID == s1) or " * 300 + "ServiceID == s1",
        f'ServiceID != "{"(" * 1000}"',
        f"ServiceID != `{'(' * 1000}`",
    ):
        assert compile_filter(expression, ServiceNodeObject)(ITEM) is True


WORDS = st.sampled_from(
    [
        "ServiceID",
        "ServicePort",
        "ServiceTags",
        "NodeMeta.os",
        "NodeMeta",
        "Meta",
        "==",
        "!=",
        "in",
        "not",
        "and",
        "or",
        "is",
        "empty",
        "contains",
        "matches",
        "(",
        ")",
        "[",
        "]",
        '"s1"',
        "`x`",
        "80",
        "-1",
        "0x5",
        ".",
        ",",
        "s1",
        "true",
        "\\",
        '"',
        "`",
        '"',
        "\n",
    ]
)


@settings(max_examples=400, deadline=None)
@given(st.lists(WORDS, max_size=12).map(" ".join) | st.text(max_size=30))
@example("ServiceID[`a`].b == x")
@example("ServiceID == \x00")
@example("\ud800 == x")
def test_any_text_compiles_or_raises_http_error(expression: str) -> None:
    for selectors in (ServiceNodeObject, NodeServiceObject):
        refusal = None
        keeps = None
        try:
            keeps = compile_filter(expression, selectors)
        except HttpError as refused:
            refusal = refused
        if keeps is not None:
            assert keeps(ITEM) in (True, False)
            assert keeps({}) in (True, False)
        else:
            assert refusal is not None
            assert (refusal.status, refusal.text.startswith(PREFIX)) == (500, True)


async def test_the_first_filters_share_one_parser() -> None:
    """Creating it in several threads at once has failed, and answered a request with 500."""
    filters._parser.cache_clear()
    await asyncio.gather(*(filters.prepare_parser() for _ in range(4)))
    assert filters._parser.cache_info().misses == 1
