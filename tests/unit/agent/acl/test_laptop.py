"""What protects an agent without access control: against web pages, and against the network."""

from typing import Any

import pytest

from registry.config.definition_rules import DefinitionRefused, validate_script_permission
from registry.config.values import Acl, AgentConfig, HttpConfig
from registry.features.queries import endpoints as query
from registry.testing.api_server import make_facade
from registry.testing.handlers import Handlers
from registry.values.definitions import CheckDefinition

EVIL = "http://evil.example"
OWN = "http://registry.example:8500"


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"origin": EVIL, "content-type": "Text/Plain; charset=utf-8"}, 403),
        ({"origin": "null", "content-type": "multipart/form-data; boundary=x"}, 403),
        ({"referer": f"{EVIL}/page", "content-type": "text/plain"}, 403),
        ({"origin": EVIL}, 403),
        ({"origin": OWN, "content-type": "text/plain", "sec-fetch-mode": "navigate"}, 403),
        ({"origin": OWN, "content-type": "text/plain"}, 200),
        ({"origin": OWN, "content-type": "application/json"}, 200),
        ({"content-type": "application/x-www-form-urlencoded"}, 200),  # curl -d
    ],
)
async def test_a_form_post_writes_nothing(headers: dict[str, str], status: int) -> None:
    api = Handlers(make_facade(config=AgentConfig(client_addr="0.0.0.0")), query.routes)
    sent = {"host": "registry.example:8500", **headers}
    answer = await api.request(
        "POST", "/v1/query", json={"Name": "q", "Service": {"Service": "a"}}, headers=sent
    )
    assert (answer.status, bool(await api.json("GET", "/v1/query"))) == (status, status == 200)


@pytest.mark.parametrize("container", ["", "c1"], ids=["script", "docker"])
@pytest.mark.parametrize(
    ("keys", "is_accepted"),
    [
        ({}, False),
        ({"client_addr": "127.0.0.1 10.0.0.1"}, False),
        ({"acl": Acl(enabled=True)}, False),
        ({"acl": Acl(enabled=True, default_policy="deny", down_policy="allow")}, False),
        ({"acl": Acl(enabled=True, default_policy="deny")}, True),
        ({"http_config": HttpConfig(allow_write_http_from=("10.0.0.0/8",))}, True),
        ({"client_addr": "127.0.0.1 ::1"}, True),
    ],
)
def test_strangers_cannot_register_programs(
    keys: dict[str, Any], is_accepted: bool, container: str
) -> None:
    config = AgentConfig(enable_script_checks=True, **{"client_addr": "0.0.0.0", **keys})
    check = CheckDefinition(args=("true",), docker_container_id=container)
    validate_script_permission(check, "file", config)
    if is_accepted:
        validate_script_permission(check, "http", config)
    else:
        with pytest.raises(DefinitionRefused, match="allow_write_http_from"):
            validate_script_permission(check, "http", config)
