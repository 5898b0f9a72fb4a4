"""Query parameters, consistency, waiting, bodies."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.agent.caller import Caller
from registry.agent.result_cache import AgeLimits
from registry.config.values import AgentConfig
from registry.http.api import ApiRequest, HttpError
from registry.http.operations import Operation
from registry.http.requests.bodies import decode_json
from registry.http.requests.cache_control import parse_cache_control
from registry.http.requests.params import READ
from registry.http.requests.query_string import parse_query
from registry.http.requests.targets import resolve, validate_datacenter
from registry.http.responses.encoder import accepts_gzip, compress
from registry.http.responses.errors import accepted
from registry.state.base import ReadOptions, Refused
from registry.testing.api_server import make_facade

SECOND = 1_000_000_000

UNIT = ": write a number with its unit, such as 5s or 2m"


def request(
    query: bytes = b"", path: str = "/v1/kv/a", config: AgentConfig | None = None, **headers: str
) -> ApiRequest:
    async def no_body(limit: int | None) -> bytes:
        return b""

    given_headers = {name.replace("_", "-"): value for name, value in headers.items()}
    facade = make_facade(config=config)
    given = parse_query(query)
    usual = ReadOptions(datacenter=facade.config.datacenter)
    return ApiRequest(
        Caller.of(facade, ""), "GET", path, "", given, given_headers, no_body, options=usual
    )


def read_options(request: ApiRequest) -> ReadOptions:
    resolved = resolve(request, (Operation(summary="Read", parameters=READ),))
    validate_datacenter(resolved)
    return resolved.options


@pytest.mark.parametrize(
    ("raw", "pairs"),
    [
        (b"", []),
        (b"a=1&b=2&a=3", [("a", "1"), ("a", "3"), ("b", "2")]),
        (b"recurse", [("recurse", "")]),
        (b"a=x+y%20z", [("a", "x y z")]),
        (b"a=%C3%A9", [("a", "é")]),
        (b"&&a=1&", [("a", "1")]),
        (b"a=1;b=2", [("a", "1"), ("b", "2")]),
        (b"a=b=c", [("a", "b=c")]),
        (b"a=%ff&%ff=\xfe", [("a", "\ufffd"), ("\ufffd", "\ufffd")]),
    ],
)
def test_query_strings(raw: bytes, pairs: list[tuple[str, str]]) -> None:
    assert parse_query(raw).pairs() == pairs


def test_a_parameter_keeps_its_original_bytes() -> None:
    query = parse_query(b"a=%ff+b&a=c")
    assert query.get_bytes("a") == b"\xff b"
    assert query.get_bytes("b") == b""


@pytest.mark.parametrize("raw", [b"a=%", b"a=%1", b"%zz=1", b"a=%g0"])
def test_query_strings_with_invalid_escapes(raw: bytes) -> None:
    with pytest.raises(ValueError, match="invalid URL escape"):
        parse_query(raw)


@pytest.mark.parametrize(
    ("query", "path", "options"),
    [
        (b"", "/v1/kv/a", {}),
        (b"stale", "/v1/kv/a", {"mode": "stale"}),
        (b"consistent", "/v1/kv/a", {"mode": "consistent"}),
        (b"leader", "/v1/catalog/nodes", {}),
        (b"max_stale=5s", "/v1/kv/a", {"mode": "stale", "max_stale_ms": 5000}),
        (b"max_stale=0s", "/v1/kv/a", {}),
        (b"stale&max_stale=10s", "/v1/kv/a", {"mode": "stale", "max_stale_ms": 10_000}),
        (b"dc=dc1", "/v1/kv/a", {}),
    ],
)
def test_consistency(query: bytes, path: str, options: dict[str, Any]) -> None:
    expected = ReadOptions(datacenter="dc1", **options)
    assert read_options(request(query, path)) == expected


@pytest.mark.parametrize(
    ("query", "path", "mode"),
    [
        (b"", "/v1/catalog/nodes", "stale"),
        (b"pretty", "/v1/health/state/any", "stale"),
        (b"leader", "/v1/catalog/nodes", "default"),
        (b"consistent", "/v1/catalog/nodes", "consistent"),
        (b"", "/v1/kv/a", "default"),
    ],
)
def test_discovery_may_be_stale_by_configuration(query: bytes, path: str, mode: str) -> None:
    config = AgentConfig(discovery_max_stale_ns=3 * SECOND)
    options = read_options(request(query, path, config))
    assert options.mode == mode
    assert options.max_stale_ms == (3000 if mode == "stale" else None)


@pytest.mark.parametrize(
    ("query", "headers", "status", "text"),
    [
        (
            b"stale&consistent",
            {},
            400,
            "Cannot specify ?stale with ?consistent, conflicting semantics.",
        ),
        (
            b"cached&consistent",
            {},
            400,
            "Cannot specify ?cached with ?consistent, conflicting semantics.",
        ),
        (b"max_stale=abc", {}, 400, 'Invalid max_stale value "abc"' + UNIT),
        (b"max_stale=5", {}, 400, 'Invalid max_stale value "5"' + UNIT),
        (b"index=x", {}, 400, "Invalid index"),
        (b"index=-1", {}, 400, "Invalid index"),
        (b"index=1_0", {}, 400, "Invalid index"),
        (b"index=18446744073709551616", {}, 400, "Invalid index"),
        (b"wait=x", {}, 400, "Invalid wait time" + UNIT),
        (b"wait=1", {}, 400, "Invalid wait time" + UNIT),
        (b"max_stale=%22%5C", {}, 400, 'Invalid max_stale value "\\"\\\\"' + UNIT),
        (b"dc=nowhere", {}, 500, "No path to datacenter"),
        (
            b"stale&consistent&index=x",
            {"cache_control": "max-age=abc"},
            400,
            "Cannot specify ?stale with ?consistent, conflicting semantics.",
        ),
        (b"index=x", {"cache_control": "max-age=abc"}, 400, "Invalid Cache-Control header."),
        (b"", {"cache_control": "max-age=abc"}, 400, "Invalid Cache-Control header."),
        (b"cached", {"cache_control": "stale-if-error=x"}, 400, "Invalid Cache-Control header."),
    ],
)
def test_invalid_read_options(
    query: bytes, headers: dict[str, str], status: int, text: str
) -> None:
    with pytest.raises(HttpError) as caught:
        read_options(request(query, config=None, **headers))
    assert (caught.value.status, caught.value.text) == (status, text)


@pytest.mark.parametrize(
    ("query", "wait_s"),
    [
        pytest.param(b"index=1", 300, id="default"),
        pytest.param(b"index=1&wait=0s", 300, id="zero is the default"),
        pytest.param(b"index=1&wait=-5s", 300, id="so is less"),
        pytest.param(b"index=1&wait=600ms", 0.6, id="as asked"),
        pytest.param(b"index=1&wait=24h", 600, id="capped"),
    ],
)
def test_waits_have_default_maximum_and_jitter(query: bytes, wait_s: float) -> None:
    waits = {read_options(request(query)).wait_ms for _ in range(200)}
    assert min(waits) >= wait_s * 1000
    assert max(waits) <= wait_s * 1000 * 17 / 16 + 1
    assert len(waits) > 1


def test_a_read_without_an_index_never_blocks() -> None:
    assert read_options(request(b"wait=10s")).wait_ms == 0
    assert read_options(request(b"index=0&wait=10s")).wait_ms == 0


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ("", AgeLimits()),
        ("no-cache", AgeLimits()),
        ("max-age=-1", AgeLimits()),
        ("Max-Age=30", AgeLimits(30)),
        ("must-revalidate, max-age=30", AgeLimits(0)),
        ("max-age=0", AgeLimits(0)),
        ("stale-if-error=60", AgeLimits(if_error_s=60)),
    ],
)
def test_cache_control(header: str, expected: AgeLimits) -> None:
    assert parse_cache_control(header) == expected


@pytest.mark.parametrize(
    ("body", "value"),
    [
        (b"null", None),
        (b'{"a": 1, "a": 2}', {"a": 2}),
        (b"{} trailing", {}),
        (b" [1] [2]", [1]),
        (b'"\\ud800"', "\ufffd"),
        (b'"\xff"', "\ufffd"),
        (b'"\\ud83d\\ude00"', "\U0001f600"),
    ],
)
def test_bodies(body: bytes, value: Any) -> None:
    assert decode_json(body) == value


@pytest.mark.parametrize(
    "body", [b"", b" \n", b"{", b"x", b"{'a': 1}", b"[1,]", b"NaN", b"Infinity", b"[" * 100_000]
)
def test_invalid_json_bodies(body: bytes) -> None:
    with pytest.raises(HttpError, match=r"^Request decode failed: .+") as caught:
        decode_json(body)
    assert caught.value.status == 400


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.text(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    )
)
def test_any_json_value_is_decoded(value: Any) -> None:
    assert decode_json(json.dumps(value).encode() + b" x") == json.loads(
        json.dumps(value).encode("utf-8", "replace")
    )


@given(st.text(max_size=40))
def test_no_accept_encoding_breaks_the_parser(header: str) -> None:
    assert accepts_gzip(header) in (True, False)


def test_equal_responses_are_compressed_to_equal_bytes() -> None:
    assert compress(b"x" * 2000) == compress(b"x" * 2000)


@pytest.mark.parametrize(
    ("kind", "status"), [("invalid", 500), ("bad-request", 400), ("not-found", 404)]
)
def test_rejected_commands_raise_http_error(kind: str, status: int) -> None:
    assert accepted(True) is True
    with pytest.raises(HttpError) as caught:
        accepted(Refused("why", kind))
    assert (caught.value.status, caught.value.text) == (status, "why")
