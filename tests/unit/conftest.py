"""In this folder, `agent` and `cluster` run in the process of the test."""

from support.fixtures.in_process import agent, cluster, shared_agent

__all__ = ["agent", "cluster", "shared_agent"]
