"""Redirects and links stay under the prefix that a reverse proxy has removed."""

import re
from collections.abc import AsyncIterator
from urllib.parse import urljoin

import httpx
import pytest

from registry.config.values import AgentConfig, UiConfig
from registry.testing.api_server import make_facade, serving
from registry.testing.plain_http import plain_client

PUBLIC = "https://example.com/infra/consul"
NAMED = {"X-Forwarded-Prefix": "/infra/consul"}
FORWARDED = {"X-Forwarded-For": "192.0.2.1"}


@pytest.fixture
async def client() -> AsyncIterator[httpx.AsyncClient]:
    config = AgentConfig(node_name="node1", ui_config=UiConfig(enabled=True))
    async with (
        serving(make_facade(config=config)) as server,
        plain_client(f"http://127.0.0.1:{server.port}") as client,
    ):
        yield client


@pytest.mark.parametrize(
    ("path", "headers", "target"),
    [
        ("/", {}, "/ui/"),
        ("/ui?a=b", {}, "/ui/?a=b"),
        ("/ui/panels", {}, "/ui/panels/"),
        ("/ui", NAMED, "/ui/"),
        ("/v1/kv?recurse", FORWARDED, "/v1/kv/?recurse"),
        ("/v1/kv/a//b", NAMED, "/v1/kv/a/b"),
        ("/v1//agent/self", NAMED, "/v1/agent/self"),
    ],
)
async def test_a_redirect_stays_under_the_prefix(
    client: httpx.AsyncClient, path: str, headers: dict[str, str], target: str
) -> None:
    response = await client.get(path, headers=headers)
    assert urljoin(PUBLIC + path, response.headers["Location"]) == PUBLIC + target


async def test_a_named_prefix_needs_no_final_slash(client: httpx.AsyncClient) -> None:
    response = await client.get("/", headers=NAMED)
    assert urljoin(PUBLIC, response.headers["Location"]) == f"{PUBLIC}/ui/"


@pytest.mark.parametrize(
    "prefix", ["//evil.example", "/\\evil.example", "https://evil.example", '/"><b', "/..", "/ui"]
)
async def test_a_prefix_that_is_no_plain_path_or_was_not_removed_is_ignored(
    client: httpx.AsyncClient, prefix: str
) -> None:
    headers = {"X-Forwarded-Prefix": prefix}
    assert (await client.get("/", headers=headers)).headers["Location"] == "./ui/"
    assert '<base href="./" ' in (await client.get("/ui/", headers=headers)).text


@pytest.mark.parametrize("headers", [{}, NAMED], ids=["unnamed", "named"])
@pytest.mark.parametrize("path", ["/ui/", "/ui/dc1", "/ui/dc1/kv/a/b/", "/ui/dc1/kv/a%2F%2Fb"])
async def test_the_base_of_each_page_is_the_public_path_of_the_ui(
    client: httpx.AsyncClient, path: str, headers: dict[str, str]
) -> None:
    page = (await client.get(path, headers=headers)).text
    [base] = re.findall(r'<base href="([^"]*)" data-path="/ui/">', page)
    assert urljoin(PUBLIC + path, base) == f"{PUBLIC}/ui/"


async def test_the_api_document_names_the_public_server(client: httpx.AsyncClient) -> None:
    [server] = (await client.get("/v1/openapi.json")).json()["servers"]
    assert urljoin(f"{PUBLIC}/v1/openapi.json", server["url"]) == f"{PUBLIC}/"


@pytest.mark.parametrize(
    "headers", [{"Host": "consul.example.com:8443"}, {"Origin": "https://consul.example.com:8443"}]
)
async def test_the_refusal_of_a_proxys_name_says_what_to_set(
    client: httpx.AsyncClient, headers: dict[str, str]
) -> None:
    response = await client.put("/v1/kv/a", headers={"X-Forwarded-Host": "localhost", **headers})
    assert response.status_code == 403
    assert "the name 'consul.example.com', add it to http_config.allowed_hosts" in response.text
