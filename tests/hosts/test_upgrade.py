"""`upgrade.md` on hosts: a new archive, and back, while a program holds a lock."""

from pathlib import Path

import pytest

from support.hosts.builds import go_back, repacked, upgrade
from support.hosts.installation import Installation, build_of
from support.hosts.lab import Host
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

HOLDER = "registry kv get -detailed job/.lock | grep -E '^Session +[0-9a-f]{8}'"


def command_line(host: Host) -> str:
    return host.run("cat /proc/$(systemctl show -P MainPID registry)/cmdline")


def test_an_upgrade_and_its_undoing_keep_locks_and_writes(
    hosts: Installation, tmp_path: Path
) -> None:
    old, new, web = hosts.archive, repacked(hosts.archive, tmp_path), hosts["web-1"]
    token = hosts.admin("cat registry-cluster/admin/management.token")
    api = f"curl -fsS -X PUT -H 'X-Consul-Token: {token}' 127.0.0.1:8500/v1"
    session = web.wait_for(f"{api}/session/create").split('"')[3]
    assert web.run(f"{api}/kv/job/.lock?acquire={session}") == "true"
    hosts.desk.follow(recipe("before-upgrade"))

    for host in (*hosts.servers, web):
        upgrade(hosts, host, new)
        assert build_of(new) in command_line(host)
    hosts.wait_for("registry kv put written by-the-new-build")

    for host in (web, *hosts.servers):
        go_back(hosts, host, old)
        assert build_of(old) in command_line(host)
    hosts.wait_until_green()
    assert hosts.admin("registry kv get written") == "by-the-new-build"
    assert session in hosts.admin(HOLDER)


def test_a_plugin_that_the_new_build_lacks_is_named(hosts: Installation) -> None:
    web = hosts["web-1"]  # its shell still has the token, and `build` names the later build
    web.terminal.run("sudo rm -r /opt/$build/lib/python*/site-packages/registry_git*", [])
    web.follow(recipe("compare-plugins").replacing("audit", "git"))


def test_a_directory_that_is_in_use_is_found(hosts: Installation) -> None:
    host = hosts["a"]
    search = recipe("old-directory").replacing("registry-OLD", build_of(hosts.archive))
    host.follow(search.replacing("4711", host.run("systemctl show -P MainPID registry")))
