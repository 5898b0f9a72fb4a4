"""Further builds of an archive, and the steps of `upgrade.md` that move a host between builds."""

import subprocess
from pathlib import Path

from support.hosts.installation import Installation, build_of
from support.hosts.lab import Host
from tools.docs.blocks import recipe


def repacked(archive: Path, directory: Path) -> Path:
    """Return a later build with the same files. It and its checksum are put into `directory`."""
    old = build_of(archive)
    new = f"{old.rpartition('-')[0]}-29990101000000"
    name = archive.name.replace(old, new)
    script = 'tar -xzf "$1"; mv $2 $3; tar -c $3 | gzip -1 >$4; rm -r $3; sha256sum $4 >$4.sha256'
    subprocess.run(["sh", "-ec", script, "-", archive, old, new, name], cwd=directory, check=True)
    return directory / name


def upgrade(hosts: Installation, host: Host, archive: Path) -> None:
    """Install an archive on a host, and restart its agent."""
    hosts.copy_archive(host, archive)
    _prepare(hosts, host)
    steps = recipe("upgrade").replacing("registry-VERSION-20270102093000", build_of(archive))
    host.follow(steps.replacing("server-1", host.name))


def go_back(hosts: Installation, host: Host, archive: Path) -> None:
    """Restart a host's agent with an archive that is still unpacked there."""
    _prepare(hosts, host)
    steps = recipe("go-back").replacing("registry-OLD", build_of(archive))
    host.follow(steps.replacing("server-1", host.name))


def _prepare(hosts: Installation, host: Host) -> None:
    """Give the reader a token with the rights that the page names, and wait for a yes."""
    name = f"upgrade-{hosts.desk.run('date +%s%N')}"
    token = hosts.token_for(name, 'operator = "read"\nagent_prefix "" { policy = "read" }')
    host.terminal.run(f"export REGISTRY_HTTP_TOKEN={token}", [])
    host.terminal.run(f"registry operator ok-to-stop {host.name}", [], repeats=True)
