"""`install.md` on hosts. The fixture `hosts` has followed it up to the running cluster."""

from __future__ import annotations

import pytest

from support.hosts.installation import Installation

pytestmark = pytest.mark.campaign


def test_a_host_needs_no_python(hosts: Installation) -> None:
    assert hosts["a"].attempt("command -v python3").returncode
    assert hosts.admin("registry members").count("alive") == 4


def test_a_server_returns_after_a_reboot(hosts: Installation) -> None:
    hosts.admin("registry kv put before reboot")
    hosts["b"].reboot()
    hosts.wait_until_green()
    on_b = "registry kv get -http-addr=https://10.0.0.2:8501 -stale before"
    assert hosts.admin(on_b) == "reboot"
