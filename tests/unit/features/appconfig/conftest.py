"""Each test of the config server also checks the table of a rollout's states."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import NamedTuple
from unittest.mock import Mock, patch

import pytest

from registry.features.appconfig.rollout import transitions
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys


@pytest.fixture(autouse=True)
def illegal_transitions() -> Iterator[Mock]:
    with patch.object(transitions, "logger") as logger:
        yield logger.error
    logger.error.assert_not_called()


@pytest.fixture
async def vault(tmp_path: Path) -> AsyncIterator[Guarded]:
    """An agent that can store secrets."""
    async with guarded_agent(secrets={"key_file": write_keys(tmp_path / "k", new_key())}) as agent:
        yield agent


class Done(NamedTuple):
    status: int
    text: str  # both outputs


@pytest.fixture
def release(vault: Guarded, capsys: pytest.CaptureFixture[str]) -> Callable[..., Awaitable[Done]]:
    """Runs `registry release` against `vault`."""

    async def run(name: str, *words: str, token: str = ROOT) -> Done:
        status = await vault.run_command(token, f"release {name}", *words)
        return Done(status, "".join(capsys.readouterr()))

    return run
