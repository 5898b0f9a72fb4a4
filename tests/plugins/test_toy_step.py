"""The step of writes in `contributing.md` works with one new folder and one line."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import registry

DOCUMENT = Path(registry.__file__).parent / "docs" / "contributors/contributing.md"

#: Runs in a process of its own, because the list of features belongs to the process.
PROGRAM = """
import asyncio, sys
from registry import builtins, features
from registry.testing.in_process import agent_in_process

features.__path__.append(sys.argv[1])
builtins.FEATURES.append("freeze")

async def main():
    async with agent_in_process() as agent:
        for path in ("app/a", "frozen", "app/a", "other"):
            print((await agent.http.put(f"/v1/kv/{path}")).status_code)
        operation = {"KV": {"Verb": "delete-tree", "Key": "a"}}
        print((await agent.http.put("/v1/txn", json=[operation])).status_code)

asyncio.run(main())
"""


@pytest.mark.slow
def test_the_step_refuses_writes_while_the_keys_are_frozen(tmp_path: Path) -> None:
    section = DOCUMENT.read_text().partition("## Add a step of writes")[2]
    (tmp_path / "freeze").mkdir()
    (tmp_path / "freeze" / "__init__.py").touch()
    code = re.findall(r"```python\n(.*?)```", section, re.DOTALL)[0]
    (tmp_path / "freeze" / "plugin.py").write_text(code)
    run = subprocess.run([sys.executable, "-c", PROGRAM, tmp_path], capture_output=True, text=True)
    assert run.stdout.split() == ["200", "200", "409", "200", "409"], run.stderr
