"""The procedures of `operations.md`, `encryption.md` and `engines.md`."""

import json
import re
import shutil
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any
from unittest.mock import patch

from registry.cli.init.cluster import Host
from registry.client.connector import Connector
from support.procedures.site import Site


def _flags(hosts: Iterable[Host]) -> str:
    return " ".join(
        f"-{'server' if each.is_server else 'client'}={each.name}={each.address}" for each in hosts
    )


def _edit(file: Path, key: str, change: Callable[[Any], object]) -> None:
    content = json.loads(file.read_text())
    file.write_text(json.dumps(content | {key: change(content.get(key))}, indent=2))


def install(site: Site) -> None:
    site.hosts += [site.new_host(is_server=each) for each in (True, True, True, False)]
    site.run(f"init {_flags(site.hosts)}")
    settings = {"backup": {"directory": str(site.backups), "keep": 2}}
    _edit(site.directory / "server.json", "plugins", lambda _: {"settings": settings})
    site.start(*site.hosts)
    site.run("init -create-tokens")
    for host in site.hosts:
        site.wait_until_ready(host)


def _add(site: Site, host: Host) -> None:
    site.run(f"init -add {_flags([host])}")
    site.run("init -create-tokens")
    site.hosts.append(host)
    site.start(host)
    site.wait_until_ready(host)


def _forget(site: Site, server: Host) -> None:
    site.run(f"init -remove -server={server.name}")


def add_client(site: Site) -> None:
    _add(site, site.new_host(is_server=False))


def add_server(site: Site) -> None:
    _add(site, site.new_host(is_server=True))
    site.wait_for_voters()


def replace_server(site: Site) -> None:
    site.destroy(lost := site.spare(site.any_server()))
    site.hosts.remove(lost)
    add_server(site)
    _forget(site, lost)


def remove_server(site: Site) -> None:
    if len(site.servers) == 3:
        add_server(site)
    site.run("leave", at=(leaving := site.spare(site.any_server())))
    site.stop(leaving)
    site.hosts.remove(leaving)
    site.wait_for_voters()
    _forget(site, leaving)


def upgrade(site: Site) -> None:
    """The restarts of a rolling upgrade. `tests/upgrades` also changes the version."""
    for host in sorted(site.hosts, key=lambda each: not each.is_server):
        site.restart(site.spare(host))


def migrate(site: Site) -> None:
    engine = "postgres" if site.engine == "raft" else "raft"
    site.run(f"operator migrate -to={engine}")
    site.engine = engine


def _rotate(site: Site, kind: str) -> None:
    """In half of the rotations, the operator presses Ctrl-C before some request."""
    send = Connector.send
    left = site.rng.randint(1, 25)

    def interrupted(*arguments: Any, **options: Any) -> Any:
        nonlocal left
        if not (left := left - 1):
            site.machines.note("rotations interrupted")
            raise KeyboardInterrupt
        return send(*arguments, **options)

    line = f"rotate {kind}{' -wait=20s' if site.mistake else ''}"
    if site.rng.random() < 0.5:
        with patch.object(Connector, "send", interrupted):
            site.attempt(line)
    site.run(line)


def rotate_gossip(site: Site) -> None:
    _rotate(site, "gossip")


def rotate_secrets(site: Site) -> None:
    """It makes a backup itself."""
    _rotate(site, "secrets")
    site.backed_up = site.written


def rotate_ca(site: Site) -> None:
    _rotate(site, "ca")


def back_up(site: Site) -> None:
    before = site.newest_backup()
    site.run("backup now")
    site.wait("there is a new backup", lambda: site.newest_backup() != before)
    site.backed_up = site.written
    if not site.mistake:  # or a restore would bring the mistake back
        site.run(f"snapshot save {(file := site.root / f'{site.next_number()}.snap')}")
        site.snapshots[file] = site.written


def restore(site: Site) -> None:
    """Go back to any snapshot. If it needs a retired key, the refusal must name the remedy."""
    file = site.rng.choice(list(site.snapshots))
    status, text = site.attempt(f"snapshot restore {file}")
    if "-restore-key" in text:
        site.machines.note("retired keys needed")
        for fingerprint in sorted(set(re.findall(r"key ([0-9a-f]{16})", text))):
            site.run(f"rotate secrets -restore-key={fingerprint}")
    if status:
        site.run(f"snapshot restore {file}")
    site.written = site.snapshots[file]
    site.backed_up &= site.written
    site.run("init -create-tokens")


def lose_all_servers(site: Site) -> None:
    """New hosts get the names and addresses of the lost ones, and their files from `init -add`."""
    site.mend()
    site.destroy(*site.servers)
    for server in site.servers:
        shutil.rmtree(site.files(server))
    site.run(f"init -add {_flags(site.servers)}")
    site.start(*site.servers)
    site.run("init -create-tokens")
    site.wait_for_voters()
    if site.engine == "raft":
        restore(site)


PROCEDURES = (
    *(add_client, add_server, replace_server, remove_server, migrate, back_up),
    *(upgrade, rotate_gossip, rotate_secrets, rotate_ca, restore, lose_all_servers),
)
