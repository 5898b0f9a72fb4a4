"""What `release migrate` refuses. `tests/upgrades/test_from_1_0.py` compares results with 1.0."""

from __future__ import annotations

from pathlib import Path

import pytest

from registry.cli.main import main
from registry.errors import InvalidInput
from registry.features.appconfig.migration import Migration
from registry.plugins.migration import Key
from support.upgrades.stored import server_in


@pytest.mark.parametrize(
    ("name", "data", "error"),
    [
        ("web/default/a", b"${kv:gone}", "config/web/default/a: it refers to gone"),
        ("web/default/a", b"\xff", "config/web/default/a: it is not UTF-8"),
        ("web/default/a.json", b"{", "a.json: JSON is malformed"),
        ("../default/a", b"", "config/../default/a: "),
        ("web/profile/default/a", b"", "rename it"),
        ("web,prod/default/a", b"", "config/ has no configuration"),
    ],
)
def test_a_key_that_cannot_be_taken_is_named(name: str, data: bytes, error: str) -> None:
    with pytest.raises(InvalidInput, match=error):
        Migration({f"config/{name}": Key(data)}, lambda name: None)


def test_no_application_is_released_in_part(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with server_in(tmp_path) as agent:
        client = agent.client

        def migrate(*flags: str, status: int = 1) -> str:
            address = f"-http-addr={agent.http_address}"
            assert main(["release", "migrate", address, *flags, str(tmp_path / "new")]) == status
            return capsys.readouterr().err

        def reader_of(name: str, prefix: str) -> str:
            rules = f'key_prefix "{prefix}" {{ policy = "read" }}'
            client.put("/v1/acl/policy", json_body={"Name": name, "Rules": rules})
            token = client.put("/v1/acl/token", json_body={"Policies": [{"Name": name}]}).json()
            return f"-token={token['SecretID']}"

        client.kv_put("config/web/default/a", b"${kv:hidden:-wrong}")
        client.kv_put("hidden", b"right")
        client.put("/v1/kv/config/cart/default/password?secret", body=b"example")
        assert "may not read all of config/" in migrate(team := reader_of("team", "config/web/"))
        assert "hidden" in migrate(team, "-app=web")
        assert "lacks read-secret" in migrate(reader_of("all", ""))
        migrate("-app=web", status=0)
        assert "cart is only in the keys" in migrate("-apply")
        migrate("-apply", "-app=web", status=0)
        assert client.get("/v1/appconfig/web").json() == {"a": "right"}
