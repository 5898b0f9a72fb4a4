"""`?subtree` and `?env-separator`, from an agent and from a directory."""

import json
from urllib.parse import urlencode

import pytest

from registry.appconfig.directory import Directory
from registry.errors import InvalidInput
from registry.runtime.disk_tree import DiskTree
from support.inputs.release_api import APPLY, apply, setting

SCHEMA = {"properties": {"db": {"required": ["pw"], "properties": {"pw": {"writeOnly": True}}}}}
FILES = {
    "_shared/default.yaml": "log: info",
    "web/default.yaml": "site: {pool: {max_size: 5}, url: '${log}'}\ndb: {host: h}",
    "web/schema.json": json.dumps(SCHEMA),
}


@pytest.mark.parametrize(
    ("parameters", "expected"),
    [
        ({"subtree": "site.pool", "format": "yaml"}, "max_size: 5\n"),
        (
            {"subtree": "site", "format": "env", "env-separator": "__", "expand": "true"},
            "POOL__MAX_SIZE=5\nURL=info\n",
        ),
        ({"subtree": "db", "format": "yaml", "masked": "true"}, "host: h\n"),
        ({"subtree": "db"}, "lacks db.pw,"),
        ({"subtree": "sit"}, "no such mapping"),
        ({"subtree": "a\x01"}, "invalid subtree"),
        ({"env-separator": "."}, "one to four underscores"),
    ],
)
async def test_an_agent_and_a_directory_agree(agent, tmp_path, parameters, expected):
    for path, text in FILES.items():
        (file := tmp_path / "config" / path).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    await apply(agent, FILES)
    try:
        text = Directory.read(DiskTree(tmp_path / "config")).respond("web", parameters).decode()
    except InvalidInput as error:
        text = str(error)
    assert expected in text
    assert (await agent.send(f"GET appconfig/web?{urlencode(parameters)}")).text == text


async def test_a_misspelt_parameter_is_rejected(agent):
    await apply(agent, FILES)
    for query in "subtre=site", "env_separator=__":
        assert await agent.status(f"GET appconfig/web?{query}") == 400


async def test_a_subtree_needs_only_its_own_secrets(vault):
    await apply(vault, FILES)
    await vault.ok(APPLY, body=setting("db.pw", "1", Secret=True))
    await vault.ok(APPLY, body=setting("mail", '{"pw": "2"}', Secret=True, Type="json"))
    token = await vault.token(key="config/web/:read")
    assert await vault.status("GET appconfig/web?subtree=site", token) == 200
    for name, expected in ("db", {"host": "h", "pw": "1"}), ("mail", {"pw": "2"}):
        assert await vault.status(f"GET appconfig/web?subtree={name}", token) == 403
        assert await vault.ok(f"GET appconfig/web?subtree={name}") == expected
