"""While a server is held at level 2, keys work. Versions and releases say what is missing."""

from __future__ import annotations

from pathlib import Path

import pytest

from registry.client import ApiError
from support.upgrades.stored import server_in

RELEASE = {"Files": {"web/default.yaml": "a: 2"}}
REFUSED = {
    "PUT release/apply": RELEASE,
    "GET history/config/web/default/a": None,
    "GET history-diff/config/?recurse&from=1": None,
    "PUT history-rollback/config/web/default/a?to=1": None,
}


def test_versions_and_releases_are_refused_in_one_line(tmp_path: Path) -> None:
    with server_in(tmp_path, feature_level_max=2) as agent:
        agent.client.kv_put("config/web/default/a", b"1")
        for request, body in REFUSED.items():
            method, path = request.split()
            level = 4 if body else 3
            with pytest.raises(ApiError, match=rf"^[^\n]* 409 [^\n]*feature level {level}[^\n]*$"):
                agent.client.request(method, f"/v1/{path}", json_body=body)
        assert agent.client.kv_get("config/web/default/a") == b"1"
