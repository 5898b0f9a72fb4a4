"""A pytest plugin that decides which agents load the packages in `plugins/`.

`make` installs them all. The recorded conversations and the cluster tests run with them, which
shows that unused plugins change nothing. Other tests start faster without them, and get only those
that they install themselves (`support.plugins.packages.install`).
"""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from registry.plugins.discovery import IGNORE_VARIABLE
from support.plugins.packages import PLUGIN_NAMES, ignore_plugins

FOLDERS_WITH_PLUGINS = ("tests/cluster/", "tests/conformance/", "tests/from_consul/")


def pytest_configure() -> None:
    ignore_plugins(PLUGIN_NAMES)  # for fixtures that outlive a module


@pytest.fixture(scope="module", autouse=True)
def _installed_plugins(request: pytest.FixtureRequest) -> Iterator[None]:
    if request.node.nodeid.startswith(FOLDERS_WITH_PLUGINS):
        del os.environ[IGNORE_VARIABLE]
    yield
    ignore_plugins(PLUGIN_NAMES)
