"""A complete agent in a thread of the test process, for tests that are not async.

    with agent_thread({"mine": MyPlugin()}) as agent:
        agent.client.get("/v1/kv/a")

The plugins are objects of the test, so the test can read their attributes.
"""

import asyncio
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import uvloop

from registry.client import Client, Settings
from registry.testing.in_process import InProcessAgent, agent_in_process


class AgentThread:
    """A running agent, with a client of its HTTP API and a report about its plugins."""

    def __init__(self, agent: InProcessAgent) -> None:
        """Private: the fixture `registry_agent` creates it."""
        self._agent = agent
        #: `host:port`, as `REGISTRY_HTTP_ADDR` expects it.
        self.http_address = f"127.0.0.1:{agent.node.config.ports.http}"
        self.client = Client(Settings(address=self.http_address))

    def report(self, name: str) -> dict[str, Any]:
        """Return the entry of one plugin in `/v1/agent/plugins`."""
        return self._agent.report(name)

    def write_config(self, name: str, content: object) -> None:
        """Write a file into the configuration directory; the agent loads it automatically.

        Text and bytes are written unchanged, other values as JSON.
        """
        self._agent.write_config(name, content)


class _Started(NamedTuple):
    agent: InProcessAgent
    loop: asyncio.AbstractEventLoop
    end: asyncio.Event


@contextmanager
def agent_thread(
    plugins: Mapping[str, object] | None = None,
    *,
    config: Mapping[str, Any] | None = None,
    arguments: Sequence[str] = ("-dev",),
    data_dir: Path | None = None,
) -> Iterator[AgentThread]:
    """Run an agent until the block ends; the arguments are those of `agent_in_process`.

    Raises the error that prevented the start. An error in the running agent is raised when the
    block ends.
    """
    started: Future[_Started] = Future()
    errors: list[BaseException] = []

    async def serve() -> None:
        running = agent_in_process(plugins, config=config, arguments=arguments, data_dir=data_dir)
        async with running as agent:
            end = asyncio.Event()
            started.set_result(_Started(agent, asyncio.get_running_loop(), end))
            await end.wait()

    def run() -> None:
        try:
            uvloop.run(serve())
        except BaseException as error:
            if started.done():
                errors.append(error)
            else:
                started.set_exception(error)

    thread = threading.Thread(target=run, name="agent")
    thread.start()
    try:
        agent, loop, end = started.result()
        try:
            yield AgentThread(agent)
        finally:
            if thread.is_alive():
                loop.call_soon_threadsafe(end.set)
    finally:
        thread.join()
    if errors:
        raise errors[0]
