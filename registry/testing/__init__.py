"""Fakes, fixtures and contract tests for the registry's own tests and for plugins.

To get the fixtures `registry_agent`, `registry_cluster` and `change_recorder`, put this line into
your `conftest.py`:

    pytest_plugins = ["registry.testing.pytest_plugin"]
"""

from typing import TYPE_CHECKING

from registry.runtime.lazy_names import lazy_names

# Some of these names need pytest or load the whole agent, which `wait_until` must not.
if TYPE_CHECKING:
    from registry.testing.agent_cluster import AgentCluster, Host, has_many_loopback_addresses
    from registry.testing.agent_thread import AgentThread
    from registry.testing.change_recorder import ChangeRecorder
    from registry.testing.log_engine import LogEngineContract
    from registry.testing.memory_engine import LogInMemory, MemoryEngine
    from registry.testing.ports import free_ports
    from registry.testing.process import AgentProcess, wait_until
    from registry.testing.pytest_plugin import StartAgent, StartCluster
    from registry.testing.storage import StoreContract
else:
    __getattr__ = lazy_names(
        __name__,
        {
            "registry.testing.agent_cluster": [
                "AgentCluster",
                "Host",
                "has_many_loopback_addresses",
            ],
            "registry.testing.agent_thread": ["AgentThread"],
            "registry.testing.change_recorder": ["ChangeRecorder"],
            "registry.testing.log_engine": ["LogEngineContract"],
            "registry.testing.memory_engine": ["LogInMemory", "MemoryEngine"],
            "registry.testing.ports": ["free_ports"],
            "registry.testing.process": ["AgentProcess", "wait_until"],
            "registry.testing.pytest_plugin": ["StartAgent", "StartCluster"],
            "registry.testing.storage": ["StoreContract"],
        },
    )

__all__ = [
    "AgentCluster",
    "AgentProcess",
    "AgentThread",
    "ChangeRecorder",
    "Host",
    "LogEngineContract",
    "LogInMemory",
    "MemoryEngine",
    "StartAgent",
    "StartCluster",
    "StoreContract",
    "free_ports",
    "has_many_loopback_addresses",
    "wait_until",
]
