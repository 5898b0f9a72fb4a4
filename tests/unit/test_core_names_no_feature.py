"""The core's code and texts name no feature. Its comments may. `make layers` checks the imports."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

import registry

PACKAGE = Path(registry.__file__).parent
NOT_CORE = {"app", "builtins.py", "cli", "client", "docs", "features", "testing", "ui"}

#: The names that are no common words, each with the modules that must have it.
EXCEPTIONS = {
    "appconfig": set(),
    # All settings are in one value, and a disabled feature must have none.
    "external[-_]?checks": {"config/features.py"},
    # The API for plugins is typed.
    "timeline": {
        "agent/api/api.py",
        "agent/extensions.py",
        "plugin_api.py",
        "http/requests/params.py",
    },
    # These refusals and the freeze hold without the feature, and name their remedy.
    r"\b(from|to)[-_]consul": {
        "agent/consul_import.py",
        "agent/gossip/consul_servers.py",
        "agent/local/change_queue.py",
        "agent/self_checks/core.py",
        "rpc/server.py",
        "values/consul_report.py",
    },
}


def code_of(source: str) -> str:
    """The source without comments and docstrings."""
    tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            node.value.value = ""
    return ast.unparse(tree)


@pytest.mark.parametrize("name", EXCEPTIONS)
def test_only_the_listed_modules_name_a_feature(name: str) -> None:
    tops = [each for each in PACKAGE.iterdir() if each.name not in NOT_CORE]
    paths = [path for top in tops for path in (top, *top.rglob("*.py")) if path.suffix == ".py"]
    search = re.compile(name, re.IGNORECASE).search
    found = {
        path.relative_to(PACKAGE).as_posix()
        for path in paths
        if search(source := path.read_text("utf-8")) and search(code_of(source))
    }
    assert found == EXCEPTIONS[name], "add it through the layer's `extensions.py`"
