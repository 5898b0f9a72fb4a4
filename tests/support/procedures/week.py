"""What happens to the services and the clients of a cluster in an ordinary week."""

import os
from unittest.mock import patch

from registry.cli.init.cluster import Host
from support.procedures import manual
from support.procedures.site import Site
from support.upgrades.versions import next_version


def _client(site: Site) -> Host:
    return next(each for each in site.hosts if not each.is_server)


def _register(site: Site, name: str, instance: str) -> None:
    body = {"Name": name, "ID": instance, "Check": {"CheckID": instance, "TTL": "1h"}}
    site.client(_client(site)).put("/v1/agent/service/register", json_body=body)
    _wait_for_check(site, instance, "critical")


def _report(site: Site, instance: str, status: str) -> None:
    path = f"/v1/agent/check/update/{instance}"
    site.client(_client(site)).put(path, json_body={"Status": status})
    _wait_for_check(site, instance, status)


def _wait_for_check(site: Site, check: str, status: str) -> None:
    def is_listed() -> bool:
        checks = site.client(site.any_server()).get(f"/v1/health/state/{status}").json()
        return any(each["CheckID"] == check for each in checks)

    site.wait(f"{check} is {status}", is_listed)


def start_slowly(site: Site) -> None:
    """The service `slow` is still starting at the end of the week."""
    _register(site, "slow", "slow-1")


def begin_maintenance(site: Site) -> None:
    """The only instance of `batch` stays in maintenance."""
    _register(site, "batch", "batch-1")
    _report(site, "batch-1", "passing")
    site.run("maint -enable -service=batch-1", at=_client(site))


def scale_out(site: Site) -> None:
    for instance in ("shop-1", "shop-2"):
        _register(site, "shop", instance)
        _report(site, instance, "passing")


def deploy_twice(site: Site) -> None:
    for status in ("critical", "passing") * 2:
        _report(site, "shop-1", status)


def scale_in(site: Site) -> None:
    site.run("services deregister -id=shop-2", at=_client(site))


def rotate_gossip(site: Site) -> None:
    site.run("rotate gossip")


def rotate_secrets(site: Site) -> None:
    site.run("rotate secrets")


def rotate_ca(site: Site) -> None:
    site.run("rotate ca")


def upgrade(site: Site) -> None:
    """Each agent restarts with the pretended next version."""
    version = next_version(site.root / "next")
    with patch.dict(os.environ, PYTHONPATH=str(version.site)):
        manual.upgrade(site)
    for host in site.hosts:
        assert f"sources: {version.site.resolve()}" in (site.root / f"{host.name}.log").read_text()


def lose_spot_instance(site: Site) -> None:
    site.destroy(host := _client(site))
    site.hosts.remove(host)
    _wait_for_check(site, "serfHealth", "critical")


WEEK = (
    *(start_slowly, begin_maintenance, scale_out, deploy_twice, scale_in),
    *(rotate_gossip, rotate_secrets, rotate_ca, manual.replace_server),
    *(upgrade, lose_spot_instance),
)
