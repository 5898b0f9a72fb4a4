"""Subtrees, the classes of pydantic-settings, and secrets in an application's tests."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, SecretStr
from pydantic_settings import BaseSettings
from registry_agent_client import ConfigRejected, Lifespan, Registry
from registry_agent_client.conversion import convert


class Database(BaseSettings):
    pool: int


class Settings(BaseSettings):
    db: Database | None = None
    port: int = Field(0, alias="http-port")
    zone: str = Field("", validation_alias=AliasChoices("az", AliasPath("place", "zone")))


def converted(into, **values):
    return convert(json.dumps(values).encode(), into).model_dump()


def test_a_settings_class_gets_only_the_names_that_it_declares():
    values = {"db": {"POOL": 2, "new": 1}, "http-port": 80, "place": {"zone": "a"}, "new": 1}
    assert converted(Settings, **values) == {"db": {"pool": 2}, "port": 80, "zone": "a"}
    with pytest.raises(ConfigRejected, match="pool"):
        converted(Settings, db={"pol": 2})


def test_other_classes_keep_their_own_rule_for_unknown_names():
    class Open(BaseSettings, extra="allow"): ...

    class Closed(BaseModel, extra="forbid"): ...

    assert converted(Open, new=1, _env_prefix=[]) == {"new": 1}
    with pytest.raises(ConfigRejected, match="new"):
        converted(Closed, new=1)


async def test_a_subtree_follows_its_own_values(registry, agent, name):
    def release(text):
        files = {f"{name}/default.yaml": text}
        agent.put("/v1/release/apply", json_body={"Repository": name, "Files": files, "Now": True})

    release("db: {pool: 1}\nlog: info")
    whole, part = [await registry.config(name, subtree=subtree) for subtree in ("", "db")]
    assert (whole.value["log"], part.value) == ("info", {"pool": 1})
    changes = part.changes()
    await anext(changes)
    release("db: {pool: 1}\nlog: debug")
    release("db: {pool: 2}\nlog: debug")
    assert await anext(changes) == {"pool": 2}
    with pytest.raises(ConfigRejected, match="no such mapping"):
        await registry.config(name, subtree="bd")


async def test_a_subtree_of_a_file_of_values(tmp_path, monkeypatch):
    (path := tmp_path / "values.json").write_text('{"a": {"db": {"pool": 1}, "db.x": 2}, "n": 1}')
    monkeypatch.setenv("REGISTRY_VALUES_FILE", str(path))
    async with (lifespan := Lifespan("web", into=dict, subtree="a.db"))():
        assert lifespan.config.value == {"pool": 1, "x": 2}
    async with Registry() as registry:
        for subtree in "n", "b":
            with pytest.raises(ConfigRejected, match="has no mapping"):
                await registry.config("web", subtree=subtree)


APPLICATION_TESTS = """
import pytest
from registry_agent_client import SyncRegistry

config = SyncRegistry().config("web")

@pytest.mark.parametrize("password", ["first", "second"])
def test_the_secret(local_registry, password):
    assert config.value == {"password": "12=34"}
    local_registry.set_config("web", {"password": password})
    assert config.value == {"password": password}
"""


@pytest.mark.slow
def test_the_pytest_plugin_sets_a_required_secret_before_the_import(tmp_path):
    class Login(BaseModel):
        password: SecretStr

    (directory := tmp_path / "config/web").mkdir(parents=True)
    (directory / "default.yaml").write_text("{}")
    (directory / "schema.json").write_text(json.dumps(Login.model_json_schema()))
    (tmp_path / "pytest.ini").write_text(
        "[pytest]\naddopts = -p registry_agent_client.testing --registry-config=config\n"
        "  --registry-secret=web:password=replaced"
    )
    (tmp_path / "test_web.py").write_text(APPLICATION_TESTS)
    variables = {"PYTHONPATH": str(Path(__file__).resolve().parents[1])}
    variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_DEBUG_TEMPROOT": str(tmp_path)}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--registry-secret=web:password=12=34"],
        cwd=tmp_path,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=200,
    )
    assert "2 passed" in done.stdout, done.stdout + done.stderr
