"""A pytest plugin that decides which agents load the packages in `plugins/`.

`make` installs them all. The recorded conversations and the cluster tests run with them, which
shows that unused plugins change nothing. Other tests start faster without them, and get only those
that they install themselves (`support.plugins.packages.install`).
"""

import os
from collections.abc import Iterator
from functools import cache
from importlib.metadata import entry_points
from unittest.mock import patch

import pytest

from registry.plugins.discovery import IGNORE_VARIABLE
from support.plugins.packages import PLUGIN_NAMES, ignore_plugins

FOLDERS_WITH_PLUGINS = (
    "tests/cluster/",
    "tests/conformance/",
    "tests/from_consul/",
    "tests/hosts/",
)

_cached_entry_points = cache(entry_points)


def pytest_configure() -> None:
    ignore_plugins(PLUGIN_NAMES)  # for fixtures that outlive a module


@pytest.fixture(scope="module", autouse=True)
def _installed_plugins(request: pytest.FixtureRequest) -> Iterator[None]:
    if request.node.nodeid.startswith(FOLDERS_WITH_PLUGINS):
        del os.environ[IGNORE_VARIABLE]
    # Otherwise each agent in this process reads the metadata of all installed packages again.
    with patch("registry.plugins.discovery.entry_points", _cached_entry_points):
        yield
    ignore_plugins(PLUGIN_NAMES)
