"""The cluster of `registry init`, with TLS and tokens, logs no warning in ordinary procedures."""

import json
import random
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from registry.cli.init.cluster import Host
from support.agents.warnings import (
    AT_A_START,
    OF_LOST_SERVERS,
    ending_connections,
    only_warnings,
)
from support.platforms.linux import needs_loopback_addresses
from support.procedures.machines import Processes
from support.procedures.site import Site

#: The agents run before `init -create-tokens` has created their tokens.
BEFORE_THE_TOKENS = ("ACL not found",)

pytestmark = [pytest.mark.campaign, pytest.mark.timeout(600), needs_loopback_addresses]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    root = tmp_path_factory.mktemp("site")
    with closing(Processes(root, ())) as machines:
        site = Site(machines, root, random.Random(0))
        site.hosts = [site.new_host(is_server=number < 3) for number in range(5)]
        roles = {True: "server", False: "client"}
        hosts = (f"-{roles[each.is_server]}={each.name}={each.address}" for each in site.hosts)
        assert site.attempt(f"init {' '.join(hosts)}")[0] == 0
        for host in site.hosts:
            watch = {"type": "nodes", "args": ["true"], "token": site.token}
            (site.files(host) / "watch.json").write_text(json.dumps({"watches": [watch]}))
        site.start(*site.hosts)
        site.run("init -create-tokens")
        settle(site)
        yield site


def logs_of(site: Site) -> list[Path]:
    return [site.root / f"{host.name}.log" for host in site.hosts]


def settle(site: Site) -> None:
    """Wait until each agent reaches the leader, and `status` finds nothing."""
    for host in site.running:
        site.wait(f"{host.name} reads", lambda at=host: site.client(at).get("/v1/catalog/nodes"))
    site.wait_for_voters()
    site.repeat("status")


def wait_until_missed(site: Site, host: Host) -> None:
    """Wait until gossip no longer lists the host as alive, as during a real reboot."""
    witness = site.client(site.hosts[-1])

    def is_missed() -> bool:
        members = witness.get("/v1/agent/members").json()
        return not any(each["Name"] == host.name and each["Status"] == 1 for each in members)

    site.wait(f"{host.name} is missed", is_missed)


def test_the_first_start(site: Site) -> None:
    with only_warnings(logs_of(site), *AT_A_START, *BEFORE_THE_TOKENS, from_start=True):
        settle(site)


@pytest.mark.parametrize("number", [signal.SIGUSR2, signal.SIGTERM], ids=["restart", "reboot"])
def test_each_agent_stops_and_starts(site: Site, number: signal.Signals) -> None:
    assert isinstance(site.machines, Processes)
    with only_warnings(logs_of(site), *AT_A_START):
        for host in site.hosts[:4]:
            site.machines.end(site.spare(host), number)
            wait_until_missed(site, host)
            site.start(host)
            settle(site)


def test_a_reload(site: Site) -> None:
    with only_warnings(logs_of(site)):
        for host in site.hosts:
            site.run("reload", at=host)
        settle(site)


def test_all_keys_and_certificates_are_rotated(site: Site) -> None:
    with only_warnings(logs_of(site)):
        site.run("rotate certificates -force")
        site.run("rotate secrets")
        with ending_connections({(each.address, 8300) for each in site.servers}):
            site.run("rotate ca")
            site.run("rotate gossip")
        settle(site)


def test_all_servers_are_killed(site: Site) -> None:
    with only_warnings(logs_of(site), *AT_A_START, *OF_LOST_SERVERS):
        site.stop(*site.servers, kills=True)
        site.start(*site.servers)
        settle(site)
