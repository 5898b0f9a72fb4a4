"""Pytest fixtures for tests of plugins, and for other tests that need an agent or a cluster.

Enable them with a line in the `conftest.py` beside your `pyproject.toml`:

    pytest_plugins = ["registry.testing.pytest_plugin"]

There is deliberately no entry point: test runs in an environment with the registry installed would
import this module even if they do not use it.

The fixtures work in synchronous and in async tests, and stop everything they started when the test
ends. For a storage engine, subclass `registry.testing.storage.StoreContract`.

The report of a failed test shows what each agent logged during that test, even if the agent
belongs to a fixture with a wider scope.
"""

import sys
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import pytest

from registry.testing import agent_logs

if TYPE_CHECKING:
    from registry.testing.agent_cluster import AgentCluster
    from registry.testing.agent_thread import AgentThread
    from registry.testing.change_recorder import ChangeRecorder

# Failed assertions in the contracts of engines show the values that differ.
_CONTRACTS = {"registry.testing.storage", "registry.testing.log_engine"}
pytest.register_assert_rewrite(*_CONTRACTS - sys.modules.keys())

# The fixtures import the agent themselves, so only tests that start one pay for the import.


class StartAgent(Protocol):
    """Type of the fixture `registry_agent`."""

    def __call__(
        self,
        plugins: Mapping[str, object] | None = None,
        *,
        config: Mapping[str, Any] | None = None,
        arguments: Sequence[str] = ("-dev",),
        data_dir: Path | None = None,
    ) -> AgentThread: ...


class StartCluster(Protocol):
    """Type of the fixture `registry_cluster`."""

    def __call__(
        self,
        *,
        servers: int = 3,
        clients: int = 0,
        config: Mapping[str, object] | None = None,
        plugin_dirs: Sequence[Path] = (),
    ) -> AgentCluster: ...


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    agent_logs.begin_test()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        report.sections.extend(agent_logs.report_sections())
    return report


@pytest.fixture
def registry_agent() -> Iterator[StartAgent]:
    """Starts agents in the test process, on free ports, with plugins from the test.

    `registry_agent({"mine": my_plugin}, config={"plugins": {"settings": {"mine": {…}}}})`: a plugin
    is a module or an object with hooks. Installed plugins are loaded too, except those with the
    same name as a plugin of the test.
    """
    from registry.testing.agent_thread import agent_thread

    with ExitStack() as started:

        def start(plugins: Mapping[str, object] | None = None, **options: Any) -> AgentThread:
            return started.enter_context(agent_thread(plugins, **options))

        yield start


@pytest.fixture
def registry_cluster(tmp_path: Path) -> Iterator[StartCluster]:
    """Starts clusters of real processes, with three servers by default.

    `registry_cluster(plugin_dirs=[DIR])` returns an `AgentCluster` after all agents agree on a
    leader. A test can kill and restart its `servers`; `leader()` waits for a leader.
    """
    from registry.testing.agent_cluster import AgentCluster

    with ExitStack() as started:
        clusters: list[AgentCluster] = []

        def start(*, plugin_dirs: Sequence[Path] = (), **options: Any) -> AgentCluster:
            root = tmp_path / f"cluster{len(clusters) + 1}"
            arguments = [f"-plugin-dir={directory}" for directory in plugin_dirs]
            cluster = started.enter_context(AgentCluster(root, arguments=arguments, **options))
            clusters.append(cluster)
            return cluster

        yield start


@pytest.fixture
def change_recorder() -> ChangeRecorder:
    """A plugin that records every change it receives; pass it to `registry_agent`."""
    from registry.testing.change_recorder import ChangeRecorder

    return ChangeRecorder()
