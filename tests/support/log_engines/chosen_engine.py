"""`REGISTRY_LOG_ENGINE=postgres` or `etcd` moves the tests that use this module to that engine."""

import atexit
import os
import uuid
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from registry.testing.agent_cluster import AgentCluster
from support.log_engines.engines import RunningEngine, engine_of, missing, running_engine

CHOSEN = os.environ.get("REGISTRY_LOG_ENGINE") or "raft"

#: How many servers of three may fail.
SPARE_SERVERS = 1 if CHOSEN == "raft" else 2

needs_raft_quorum = pytest.mark.skipif(
    CHOSEN != "raft", reason=f"it tests Raft's quorum; on {CHOSEN}, one server of three is enough"
)


def skip_without(name: str) -> None:
    if reason := missing(name):
        pytest.skip(reason)


@cache
def shared_engine(name: str) -> RunningEngine:
    """An engine for all tests of this process that do not disturb it."""
    skip_without(name)
    stack = ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(running_engine(name))


def new_name() -> str:
    """For a cluster on a shared engine, which would otherwise take over an earlier test's log."""
    return uuid.uuid4().hex


def name_argument() -> str:
    return f'-hcl=log_engine_name="{new_name()}"'


def chosen_arguments() -> tuple[str, ...]:
    """The flags with which a server starts a new cluster on the chosen engine."""
    return () if CHOSEN == "raft" else (*shared_engine(CHOSEN).founding_arguments, name_argument())


class ClusterOnChosenEngine(AgentCluster):
    """After each start, it checks that the chosen engine keeps the log."""

    def __init__(self, root: Path, **options: Any) -> None:
        super().__init__(root, server_arguments=chosen_arguments(), **options)

    def start(self, *, wait: bool = True) -> AgentCluster:
        super().start(wait=wait)
        if wait and CHOSEN != "raft":
            assert engine_of(self.servers[0].client) == CHOSEN
        return self
