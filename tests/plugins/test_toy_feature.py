"""The built-in feature of `contributing.md` works with one new folder and one line."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

import registry

DOCUMENT = Path(registry.__file__).parent / "docs" / "contributing.md"

#: Runs in a process of its own, because the schema of the state belongs to the process.
PROGRAM = """
import asyncio, sys
from pathlib import Path
from registry import builtins, features
from registry.testing.in_process import agent_in_process

features.__path__.append(sys.argv[1])
builtins.FEATURES.append("elections")

async def main():
    server = {"arguments": ("-server", "-bootstrap"), "data_dir": Path(sys.argv[1], "data")}
    async with agent_in_process(**server) as agent:
        first = await agent.http.get("/v1/elections?index=1")
        print(first.json())
    async with agent_in_process(**server, config={"plugins": {"disable": ["elections"]}}) as agent:
        print((await agent.http.get("/v1/elections")).status_code)
    async with agent_in_process(**server) as agent:
        index = first.headers["X-Consul-Index"]
        print((await agent.http.get(f"/v1/elections?index={index}")).json())

asyncio.run(main())
"""


@pytest.mark.slow
def test_the_feature_counts_the_elections_while_it_is_enabled(tmp_path: Path) -> None:
    (tmp_path / "elections").mkdir()
    (tmp_path / "elections" / "__init__.py").touch()
    for name, code in re.findall(r"```python\n# (\S+)\n(.*?)```", DOCUMENT.read_text(), re.DOTALL):
        (tmp_path / "elections" / name).write_text(code)
    run = subprocess.run([sys.executable, "-c", PROGRAM, tmp_path], capture_output=True, text=True)
    assert run.stdout.split() == ["1", "404", "2"], run.stderr
