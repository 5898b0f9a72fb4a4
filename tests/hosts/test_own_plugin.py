"""A team's own plugins on hosts: one file in a folder, and a package in the archive."""

import re
from pathlib import Path

import pytest

from support.hosts.builds import repacked, upgrade
from support.hosts.installation import Installation
from support.hosts.lab import Host
from tools.docs.blocks import blocks, recipe
from tools.releases.archive import build_archive
from tools.releases.dist import REPOSITORY

pytestmark = pytest.mark.campaign

#: Our tests use a later Django.
PROJECT = """
[project]
name = "registry-shop"
version = "1"
dependencies = ["django==5.2.*"]
entry-points.registry.shop = "registry_shop"
"""

SHOP = """
import django
from registry.hooks import CheckResult, CheckType, hookimpl

class Version:
    def __init__(self, value, definition): ...
    def run(self):
        return CheckResult("passing", f"Django {django.__version__}")

@hookimpl
def registry_check_types():
    return [CheckType(key="django", type_name="django", settings=bool, create=Version)]
"""


def wait_for_check(hosts: Installation, host: Host, output: str) -> None:
    """Ask the agent itself, because the catalog keeps the output from before a restart."""
    token = hosts.admin("cat registry-cluster/admin/management.token")
    host.wait_for(f"curl -sH 'X-Consul-Token: {token}' localhost:8500/v1/agent/checks", output)


def add_check(host: Host, name: str, setting: str) -> None:
    check = f'check {{ name = "{name}", interval = "1s", {setting} }}'
    host.write(f"/etc/registry.d/{name}.hcl", check, "600", "registry")


def test_the_plugin_of_the_readme_runs_under_our_unit(hosts: Installation) -> None:
    readme = blocks((REPOSITORY / "README.md").read_text())
    (plugin,) = (each for each in readme if each.language == "python")
    settings = recipe("plugin-folder")
    (folder,) = re.findall(r'"(/.*?)"', settings.text)
    both = [hosts["a"], hosts["web-1"]]
    for host in both:
        host.write(f"{folder}/disk.py", plugin.text)
        add_check(host, "disk", "min_free_gb = 0")
    hosts.configure(both, settings)
    for host in both:
        wait_for_check(hosts, host, "GB free")
    hosts.wait_until_green()


def test_an_archive_brings_a_plugin_and_upgrades_keep_both(
    hosts: Installation, tmp_path: Path
) -> None:
    (package := tmp_path / "registry-shop").mkdir()
    (package / "pyproject.toml").write_text(PROJECT)
    (package / "registry_shop.py").write_text(SHOP)
    archive = build_archive(tmp_path / "dist", [str(package)])
    server = hosts["a"]
    upgrade(hosts, server, archive)
    add_check(server, "shop", "django = true")
    wait_for_check(hosts, server, "Django 5.2")

    upgrade(hosts, server, repacked(archive, tmp_path))
    wait_for_check(hosts, server, "Django 5.2")
    wait_for_check(hosts, server, "GB free")
    hosts.wait_until_green()
