"""The built-in feature of `contributing.md` works with one new folder and one line."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import registry

DOCUMENT = Path(registry.__file__).parent / "docs" / "contributors/contributing.md"

#: Runs in a process of its own, because the schema of the state belongs to the process.
START = """
import asyncio, sys
from pathlib import Path
from registry import builtins, features
from registry.testing.in_process import agent_in_process

features.__path__.append(sys.argv[1])
builtins.FEATURES.append("elections")
"""

COUNTING = """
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

KEEPING = """
from unittest.mock import patch
from registry.features.elections import endpoints
from registry.features.elections.state import CountElection, GetElections
from registry.server.reads.read_runner import Reads
from support.agents.servers import client_of
from support.timing.waiting import until

async def main():
    async with agent_in_process() as server:
        ports = server.node.config.ports
        config = {"node_name": "client", "retry_join": [f"127.0.0.1:{ports.serf_lan}"]}
        data_dir = Path(sys.argv[1], "data")
        async with (
            agent_in_process(config=config, arguments=(), data_dir=data_dir) as client,
            client_of([f"127.0.0.1:{ports.server}"]) as backend,
        ):
            await check(server, client, backend)

async def check(server, client, backend):
    async def get(agent, parameters=""):
        return await agent.http.get(f"/v1/elections?{parameters}")

    await get(server, "index=1")
    with patch.object(GetElections, "run", autospec=True, side_effect=GetElections.run) as run:
        answers = [await get(server, "stale") for _ in range(9)]
        assert ({each.json() for each in answers}, run.call_count) == ({1}, 2), "cached responses"

    index = answers[0].headers["X-Consul-Index"]
    with patch.object(Reads, "read", autospec=True, side_effect=Reads.read) as read:
        watchers = asyncio.gather(*(get(server, f"index={index}") for _ in range(20)))
        await until(lambda: read.called and read.call_args.args[0].blocking >= 20)
    with patch.object(endpoints, "read_response", wraps=endpoints.read_response) as render:
        await backend.write(CountElection())
        assert {each.json() for each in await watchers} == {2}, "blocking"
        assert render.call_count == 2, "all but the first watcher share their wait"

    async def is_cached(count, has_leader):
        answer = await get(client, "cached")
        found = answer.headers.get("X-Cache"), answer.headers.get("X-Consul-KnownLeader")
        return found == ("HIT", has_leader) and answer.json() == count

    await until(lambda: is_cached(2, "true"), "a view on the client agent")
    await backend.write(CountElection())
    await until(lambda: is_cached(3, "true"), "the view follows")
    server.node.stop("an outage")
    await until(lambda: is_cached(3, "false"), "the view outlasts the server")
    print("kept")

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "output"),
    [
        pytest.param(COUNTING, "1 404 2", id="it counts while it is enabled"),
        pytest.param(KEEPING, "kept", id="its query gets all caches from its declaration"),
    ],
)
def test_the_feature(tmp_path: Path, program: str, output: str) -> None:
    (tmp_path / "elections").mkdir()
    (tmp_path / "elections" / "__init__.py").touch()
    for name, code in re.findall(r"```python\n# (\S+)\n(.*?)```", DOCUMENT.read_text(), re.DOTALL):
        (tmp_path / "elections" / name).write_text(code)
    command = [sys.executable, "-c", START + program, tmp_path]
    run = subprocess.run(command, capture_output=True, text=True, cwd=Path(__file__).parents[1])
    assert run.stdout.split() == output.split(), run.stderr
