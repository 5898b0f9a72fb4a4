"""A new check type is one module, and its name in the list of the built-in types."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import registry

MODULE = """
from registry.agent.checks.base import builtin_type
from registry.config.check_types import CheckField, CheckSyntax
from registry.hooks import CheckResult


class RedisRunner:
    async def run(self):
        return CheckResult("passing", "PONG")


def create(definition):
    if definition.plugin_settings.get("redis_database", 0) < 0:
        raise ValueError("redis_database is negative")
    return RedisRunner()


FIELDS = (CheckField("redis"), CheckField("redis_database", "int"))
CHECK_TYPE = builtin_type(CheckSyntax("redis", FIELDS), create, type_name="redis")
"""

USE = """
import asyncio, json
from registry.testing.in_process import agent_in_process


async def use():
    async with agent_in_process() as agent:
        answers = []
        for fields in ({"RedisDatabase": 3}, {"RedisDatabase": "x"}, {"RedisDatabase": -1}):
            body = {"Name": "cache", "Interval": "10s", "Redis": "h:1", **fields}
            answers.append((await agent.http.put("/v1/agent/check/register", json=body)).text)
        checks = (await agent.http.get("/v1/agent/checks")).json()
        document = (await agent.http.get("/v1/openapi.json")).text
    types = {name: check["Type"] for name, check in checks.items()}
    print(json.dumps([answers, types, document.count('"RedisDatabase"') > 0]))


asyncio.run(use())
"""


@pytest.mark.slow
def test_a_new_type_is_known_everywhere(tmp_path: Path) -> None:
    unused = shutil.ignore_patterns("node_modules")
    copy = shutil.copytree(Path(registry.__file__).parent, tmp_path / "registry", ignore=unused)
    (copy / "agent/checks/redis.py").write_text(MODULE)
    builtins = copy / "agent/checks/builtin.py"
    listed = builtins.read_text().replace("    tcp,\n", "    redis,\n    tcp,\n")
    builtins.write_text(listed.replace("os_service)", "os_service, redis)"))

    def run(*arguments: str) -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
        command = [sys.executable, *arguments]
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120
        )

    used = run("-c", USE)
    assert used.returncode == 0, used.stderr
    assert json.loads(used.stdout.splitlines()[-1]) == [
        [
            "",
            "Request decode failed: json: cannot unmarshal string into Go struct field"
            " RedisDatabase of type int",
            "Check is not valid: redis_database is negative",
        ],
        {"cache": "redis"},
        True,
    ]
    for database, error in ((3, ""), (-1, "redis_database is negative")):
        check = {"name": "x", "interval": "10s", "redis": "h:1", "redis_database": database}
        (tmp_path / "check.json").write_text(json.dumps({"check": check}))
        validated = run("-m", "registry", "validate", "check.json")
        assert (validated.returncode == 0) == (not error)
        assert error in validated.stderr + validated.stdout
