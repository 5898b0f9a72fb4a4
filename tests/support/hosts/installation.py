"""A cluster of three servers and a client agent, installed by the commands of `install.md`."""

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path

from support.hosts.lab import Host, Lab
from tools.docs.blocks import Block, recipe

SERVERS = ("a", "b", "c")
CLIENT = "web-1"


def build_of(archive: Path) -> str:
    """Return the name of the directory that an archive holds."""
    return archive.name.partition("-linux-")[0]


class Installation:
    """The running cluster. `installation["web-1"]` is a host, and `desk` the operator's machine."""

    def __init__(self, lab: Lab, archive: Path) -> None:
        self.lab = lab
        self.desk = lab.desk
        self.archive = archive

    def __getitem__(self, name: str) -> Host:
        return self.lab.hosts[name]

    @property
    def servers(self) -> list[Host]:
        return [self[name] for name in SERVERS]

    def install(self, packages: Mapping[str, Sequence[str]]) -> None:
        """Boot the hosts, each with its Debian packages, and start the cluster."""
        for name in (*SERVERS, CLIENT):
            self.add_host(name, packages.get(name, ()))
        self.desk.run(f"tar -xzf {shlex.quote(str(self.archive))}")
        self.desk.run(f"mkdir bin; ln -s ../{build_of(self.archive)}/bin/registry bin/")
        self.desk.follow(recipe("start-cluster"))
        self.desk.terminal.run(". registry-cluster/admin/env.sh", [])
        self.wait_until_green()

    def add_host(self, name: str, packages: Sequence[str] = ()) -> Host:
        """Boot a host, and install the archive and the unit. No agent runs there yet."""
        host = self.lab.boot(name, packages)
        self.copy_archive(host, self.archive)
        host.follow(
            recipe("unpack").replacing("registry-VERSION-20270102093000", build_of(self.archive))
        )
        host.follow(recipe("install-unit"))
        return host

    def copy_archive(self, host: Host, archive: Path) -> None:
        """Copy an archive and its checksum into the home of `ops`, and check it."""
        self.desk.run(shlex.join(["scp", str(archive), f"{archive}.sha256", f"ops@{host.name}:"]))
        host.terminal.run("sha256sum --check *.sha256", [])

    def admin(self, script: str) -> str:
        """Run a script on the operator's machine with the management token. Returns its output."""
        return self.desk.run(f". registry-cluster/admin/env.sh\n{script}")

    def wait_for(self, script: str, text: str = "") -> str:
        """Repeat a script as `admin` runs it, until it succeeds and prints `text`."""
        return self.desk.wait_for(f". registry-cluster/admin/env.sh\n{script}", text)

    def wait_until_green(self) -> None:
        self.wait_for("registry status", "Servers: 3 of 3 alive")

    def token(self, options: str) -> str:
        """Create a token with the options of `acl token create`, and return its secret."""
        return self.admin(f"registry acl token create {options} | awk '/^SecretID/ {{print $2}}'")

    def token_for(self, name: str, rules: str) -> str:
        """Create a policy, and return the secret of a token that has only that policy."""
        self.admin(f"registry acl policy create -name={name} -rules={shlex.quote(rules)}")
        return self.token(f"-policy-name={name}")

    def configure(self, hosts: Sequence[Host], settings: Block) -> None:
        """Put a block of settings on the hosts, and restart their agents one at a time.

        Like `server.json` and `client.json`, the file wins over a host's `agent.json`.
        """
        path = f"/etc/registry.d/with-{settings.marks['hosts']}.{settings.language}"
        for host in hosts:
            host.write(path, settings.text, "600", "registry")
        self.restart(hosts)

    def restart(self, hosts: Sequence[Host]) -> None:
        """Validate each host's files, and restart its agent when `ok-to-stop` says yes."""
        for host in hosts:
            host.run("runuser -u registry -- registry validate /etc/registry.d")
            self.wait_for(f"registry operator ok-to-stop {host.name}")
            host.run("systemctl restart registry")
        self.wait_for("registry kv put restarted")
