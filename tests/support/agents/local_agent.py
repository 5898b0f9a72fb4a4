"""The services and checks of an agent without the rest of the agent, for tests."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Protocol

from msgspec.structs import replace

from registry.agent.local.anti_entropy import AntiEntropy, node_registration
from registry.agent.local.state import LocalState
from registry.builtins import registry_check_types
from registry.config.values import AgentConfig
from registry.errors import Rejected
from registry.values.definitions import CheckDefinition, ServiceDefinition
from support.timing.manual_clock import ManualClock

KINDS = {kind.key: kind for kind in registry_check_types()}
CONFIG = AgentConfig(
    node_name="n1",
    advertise_addr="10.0.0.1",
    tagged_addresses={"lan": "10.0.0.1"},
    node_meta={"rack": "r1"},
    enable_script_checks=True,
)
NODE = node_registration(CONFIG, "11111111-2222-3333-4444-555555555555")
SECOND = 1_000_000_000


class Runs(Protocol):
    async def run(self) -> None: ...


def make_local(
    clock: ManualClock, *, data_dir: Path | None = None, backend: Any = None, **keys: Any
) -> LocalState:
    """`keys` change the configuration."""
    config = replace(CONFIG, **keys)
    return LocalState(config, KINDS.get, backend, data_dir, clock, random.Random(1))


async def _refuse(*call: object) -> None:
    raise Rejected("the leader does not know this agent")


def make_sync(local: LocalState, backend: Any, **options: Any) -> AntiEntropy:
    alone: dict[str, Any] = {
        "cluster_size": lambda: 1,
        "steps": (),
        "own_records": _refuse,
        "announce": lambda _: None,
        "has_caught_up": asyncio.Event(),
    }
    return AntiEntropy(local, backend, NODE.id, **alone | options)


@asynccontextmanager
async def running(*parts: Runs) -> AsyncIterator[None]:
    """Run the `run` methods of these parts in the background until the block ends."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(part.run()) for part in parts]
        # let the tasks start: a task cancelled before its start would skip its cleanup
        await asyncio.sleep(0)
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()


def service(name: str = "web", *checks: CheckDefinition, **fields: Any) -> ServiceDefinition:
    return ServiceDefinition(name=name, checks=checks, **fields)


def ttl(check_id: str = "", seconds: float = 60, **fields: Any) -> CheckDefinition:
    name = fields.pop("name", check_id)
    return CheckDefinition(id=check_id, name=name, ttl_ns=int(seconds * SECOND), **fields)


def state_of(local: LocalState, check_id: str) -> tuple[str, str]:
    check = local.checks[check_id]
    return check.status, check.output
