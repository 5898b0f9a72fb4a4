"""Finding the endpoint for a path."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.http.api import ApiRequest, ApiResponse, Routes, text_response
from registry.http.dispatch.routing import Router, clean_path, is_printable, location
from support.http_api.endpoints import TABLES


async def handler(request: ApiRequest) -> ApiResponse:
    return text_response(request.argument)


def router_of(*patterns: str) -> Router:
    routes = Routes()
    for pattern in patterns:
        routes.add("GET", pattern)(handler)
    return Router([routes])


@pytest.mark.parametrize(
    ("path", "pattern", "argument"),
    [
        ("/v1/kv/a/b/c/d/e/f/g/h", "/v1/kv/", "a/b/c/d/e/f/g/h"),
        ("/v1/kv/", "/v1/kv/", ""),
        ("/v1/acl/token", "/v1/acl/token", ""),
        ("/v1/acl/token/x", "/v1/acl/token/", "x"),
        ("/v1/acl/token/self", "/v1/acl/token/self", ""),
        ("/v1/acl/token/self/x", "/v1/acl/token/", "self/x"),
        ("/v1/kv2", None, ""),
        ("/", None, ""),
    ],
)
def test_the_longest_pattern_wins(path: str, pattern: str | None, argument: str) -> None:
    router = router_of("/v1/kv/", "/v1/acl/token", "/v1/acl/token/", "/v1/acl/token/self")
    match = router.find(path)
    assert (match.endpoint.pattern if match else None) == pattern
    assert (match.argument if match else "") == argument


@pytest.mark.parametrize(
    ("path", "target"),
    [
        ("/v1/kv", "/v1/kv/"),
        ("/v1/query", None),
        ("/v1/query/", None),
        ("/v1/kv/a/../b", "/v1/kv/b"),
        ("/v1//kv", "/v1/kv/"),
        ("//", "/"),
        ("/..", "/"),
        ("/v1/kv/a/", None),
    ],
)
def test_redirects(path: str, target: str | None) -> None:
    assert router_of("/v1/kv/", "/v1/query", "/v1/query/").redirect(path.encode()) == (
        target and target.encode()
    )


@given(st.text(alphabet="/.ab", max_size=30))
def test_normalizing_a_path_twice_changes_nothing(path: str) -> None:
    clean = clean_path(path)
    assert clean_path(clean) == clean
    assert "//" not in clean
    assert not {".", ".."} & set(clean.split("/"))


def test_locations_are_escaped() -> None:
    assert location("/v1/kv/a%20b<é".encode(), b"raw&x=%20") == "/v1/kv/a%20b%3C%C3%A9?raw&x=%20"


def test_invalid_utf8_is_printable_but_control_characters_are_not() -> None:
    assert is_printable(b"a\xffb".decode("utf-8", "surrogateescape"))
    assert not is_printable(b"a\xff\x01b".decode("utf-8", "surrogateescape"))
    assert is_printable("é 漢")
    assert not is_printable("\u200e")


def test_one_operation_has_one_handler() -> None:
    with pytest.raises(ValueError, match="GET /v1/kv/ is served twice"):
        Router([router_table(), router_table()])


def router_table() -> Routes:
    routes = Routes()
    routes.get("/v1/kv/")(handler)
    return routes


def test_no_two_families_serve_the_same_operation() -> None:
    router = Router(TABLES)
    assert len(router.endpoints()) > 90
