"""The loops of `connect.md` in Node.js and Go follow a configuration, also through an outage."""

import asyncio
import subprocess

import pytest

from registry.testing.agent_thread import agent_thread
from support.network.cable import cable_to
from support.platforms.client_packages import GO_FLAGS, need
from support.timing.waiting import until
from tools.docs.blocks import DOCS, blocks

pytestmark = pytest.mark.slow


def command_for(file):
    if file.suffix == ".mjs":
        return [need("node"), file]
    subprocess.run([need("go"), "build", *GO_FLAGS, file], cwd=file.parent, check=True)
    return [file.with_suffix("")]


@pytest.mark.parametrize("name", ["watch.mjs", "watch.go"])
async def test_a_loop_prints_each_change_once(name, tmp_path):
    def release(currency):
        files = {"web/default.yaml": "pool: 5", "web/prod.yaml": f"currency: {currency}"}
        agent.client.put("/v1/release/apply", json_body={"Files": files, "Now": True})

    page = (DOCS / "connect.md").read_text()
    (text,) = (block.text for block in blocks(page) if block.text.startswith(f"// {name}\n"))
    with agent_thread() as agent:
        async with cable_to(agent.client.settings.address) as cable:
            text = text.replace("localhost:8500", cable.address).replace("wait=1m", "wait=50ms")
            (tmp_path / name).write_text(text)
            command = command_for(tmp_path / name)
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
            program = await asyncio.create_subprocess_exec(*command, **pipes)
            try:
                assert b"Keeping the last values: 404" in await program.stderr.readline()
                release("EUR")
                assert await program.stdout.readline() == b"Selling in EUR\n"
                cable.sent.clear()
                await until(lambda: cable.sent.count(b"index=") > 1)  # so one wait has passed
                assert b"index=0" not in cable.sent
                cable.cut()
                while b": 404" in (line := await program.stderr.readline()):
                    pass
                assert b"Keeping the last values" in line
                release("USD")
                cable.mend()
                assert await program.stdout.readline() == b"Selling in USD\n"
            finally:
                program.kill()
                await program.communicate()
