"""The documents list every hook and every package, and the plugin of the README works."""

import re
from pathlib import Path

import pytest

from registry import hooks
from registry.testing.process import wait_until
from registry.testing.pytest_plugin import StartAgent
from support.plugins.packages import PLUGINS
from tools.docs.manual import DOCS
from tools.docs.terminal import section

pytestmark = pytest.mark.essential


def test_the_guide_and_the_reference_list_every_hook_in_one_order() -> None:
    table = section(DOCS / "plugins.md", "Choose a hook")
    listed = re.findall(r"`(registry_\w+)`", table)
    assert sorted(listed) == sorted(name for name in vars(hooks) if name.startswith("registry_"))
    assert re.findall(r"(?m)^### `(registry_\w+)`", (DOCS / "hooks.md").read_text()) == listed


def test_the_folder_lists_every_package() -> None:
    page = (PLUGINS / "README.md").read_text()
    listed = re.findall(r"^(?:\| )?\[`(registry-[\w-]+)`\]\(\1\) ", page, re.MULTILINE)
    assert sorted(listed) == sorted(path.parent.name for path in PLUGINS.glob("*/pyproject.toml"))


def test_the_plugin_of_the_first_page_works(registry_agent: StartAgent, tmp_path: Path) -> None:
    page = (PLUGINS.parent / "README.md").read_text()
    (code,) = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    (tmp_path / "disk.py").write_text(code)
    checks = [
        f'-hcl=check {{ name = "{name}", interval = "1s", min_free_gb = {gb} }}'
        for name, gb in (("little", 0), ("much", 10**12))
    ]
    client = registry_agent(arguments=("-dev", f"-plugin-dir={tmp_path}", *checks)).client

    def results() -> dict[str, str]:
        found = client.get("/v1/agent/checks").json()
        return {name: it["Status"] for name, it in found.items() if "GB free" in it["Output"]}

    wait_until(lambda: results() == {"little": "passing", "much": "critical"}, "both results")
