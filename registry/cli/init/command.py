"""`init`: its flags, and the next commands that it prints."""

import ipaddress
import re
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path

from registry.cli.acl.changes import ensure_policy
from registry.cli.acl.ensure import with_leader
from registry.cli.command import (
    PROGRAM,
    CommandError,
    Invocation,
    UsageError,
    command,
    duration_flag,
)
from registry.cli.init.cluster import (
    CLIENT_SETTINGS,
    CONFIG_DIR,
    REPLICATION_POLICY,
    SERVER_SETTINGS,
    Cluster,
    Host,
)
from registry.cli.init.directory import DNS_TOKEN, SHARED_TOKENS, ClusterDirectory, validate_hosts
from registry.cli.init.readiness import wait_for_agents
from registry.cli.init.removal import forget_members, wait_until_stopped
from registry.cli.init.tokens import Revocations, create_tokens, delete_tokens, digest, host_tokens
from registry.cli.output import warn
from registry.client import Client
from registry.values.text.durations import SECOND
from registry.values.text.goflags import Flag, switch

DEFAULT_DIRECTORY = "registry-cluster"
LOCAL_SERVERS = [Host(f"server-{n}", f"127.0.0.{10 + n}", is_server=True) for n in (1, 2, 3)]

# Node names are restricted because they are used in paths, shell commands, DNS and certificates.
_NODE_NAME = r"[A-Za-z0-9][A-Za-z0-9.-]{0,62}"
_DATACENTER = r"[a-z0-9_-]{1,63}"


@command(
    "init [options]",
    switch("add", "Add each -server, -client and -user to the cluster in -dir."),
    Flag(
        "client",
        "A client agent: NAME=ADDRESS, or NAME if it has one private address; repeatable.",
        repeat=True,
        metavar="host",
    ),
    switch("create-tokens", "Create the agents' tokens that the cluster of -dir lacks."),
    Flag("datacenter", "Name of the new datacenter; default dc1.", str.lower, ""),
    Flag(
        "dir",
        f"Directory of the cluster's files; default {DEFAULT_DIRECTORY}.",
        default=DEFAULT_DIRECTORY,
        metavar="path",
    ),
    switch("force", "With -remove: also remove a host whose agent still runs."),
    Flag(
        "primary",
        "Directory of the primary datacenter, which the new datacenter joins.",
        default="",
        metavar="path",
    ),
    switch("remove", "Remove each -server, -client and -user, and delete the hosts' tokens."),
    Flag(
        "revive",
        f"With -create-tokens: also the deleted token of this host, or {DNS_TOKEN}; repeatable.",
        repeat=True,
        metavar="name",
    ),
    Flag("server", "A server: NAME=ADDRESS; repeatable.", repeat=True, metavar="host"),
    Flag(
        "user",
        "A person or CI job, who gets a certificate and env.sh but no token; repeatable.",
        repeat=True,
        metavar="name",
    ),
    duration_flag("wait", "How long -create-tokens and -remove wait; default 1m.", 60),
    http="",
)
def init(call: Invocation) -> None:
    """Writes the configuration of a new cluster with ACLs, TLS and gossip encryption.

    Each host gets a directory with its keys, certificates and tokens. The command replaces none of
    them, and prints the next commands. Without hosts, it prepares three servers on this machine.
    All servers share the settings in server.json, and all client agents those in client.json.

    $ registry init
    $ registry init -server=a=10.0.0.1 -server=b=10.0.0.2 -server=c=10.0.0.3 -client=web-1
    $ registry init -add -client=web-2
    $ registry init -add -user=alice
    $ registry init -remove -client=web-2
    $ registry init -dir=dc2 -datacenter=dc2 -primary=registry-cluster -server=d=10.1.0.1
    """
    _validate_flags(call)
    directory = ClusterDirectory(Path(call["dir"]))
    hosts = [
        _host(flag, text, needs_address=flag == "server" and not call["remove"])
        for flag in ("server", "client")
        for text in call[flag] or []
    ]
    users = [_name("user", text, text) for text in call["user"] or []]
    if call["create-tokens"]:
        if hosts or call["add"]:
            raise UsageError("-create-tokens takes no hosts; add them first with -add")
        _create_tokens(directory, call["wait"] / SECOND, call["revive"] or [])
    elif call["add"]:
        _add(directory, hosts, users)
    elif call["remove"]:
        _remove(directory, hosts, users, call["wait"] / SECOND, force=call["force"])
    elif call["primary"]:
        if not call["datacenter"]:
            raise UsageError("-primary needs -datacenter, the name of the new datacenter")
        _create(directory, call["datacenter"], hosts, ClusterDirectory(Path(call["primary"])))
    else:
        _create(directory, call["datacenter"] or "dc1", hosts or LOCAL_SERVERS)


def _validate_flags(call: Invocation) -> None:
    if call.arguments:
        hint = "the directory is -dir"
        if call["add"] or call["remove"]:
            hint = "name it with -server, -client or -user"
        raise UsageError(f"Unexpected argument {call.arguments[0]}: {hint}")
    for flag in ("datacenter", "primary"):
        if call[flag] and (call["add"] or call["remove"] or call["create-tokens"]):
            raise UsageError(f"-{flag} is only for a new cluster")
    if call["remove"] and (call["add"] or call["create-tokens"]):
        raise UsageError("Run -remove in a command of its own")
    for flag, needed in (("revive", "create-tokens"), ("force", "remove")):
        if call[flag] and not call[needed]:
            raise UsageError(f"-{flag} needs -{needed}")
    if call["user"] and not (call["add"] or call["remove"]):
        raise UsageError("-user needs -add or -remove")
    for flag in ("add", "remove"):
        if call[flag] and not (call["server"] or call["client"] or call["user"]):
            raise UsageError(f"-{flag} needs -server, -client or -user")


def _name(flag: str, text: str, name: str) -> str:
    if not re.fullmatch(_NODE_NAME, name):
        raise UsageError(
            f"-{flag}={text}: a name can have up to 63 letters, digits, dashes and dots"
        )
    return name


def _host(flag: str, text: str, *, needs_address: bool) -> Host:
    name, _, address = text.partition("=")
    _name(flag, text, name)
    if not (address or needs_address):
        return Host(name, "", is_server=flag == "server")
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        parsed = None
    if parsed is None or parsed.is_unspecified or parsed.is_multicast or "%" in address:
        raise UsageError(f"-{flag}={text}: expected NAME=ADDRESS, with the host's IP address")
    return Host(name, str(parsed), is_server=flag == "server")


def _create(
    directory: ClusterDirectory,
    datacenter: str,
    hosts: Sequence[Host],
    primary: ClusterDirectory | None = None,
) -> None:
    if not re.fullmatch(_DATACENTER, datacenter):
        raise UsageError("-datacenter can have up to 63 letters, digits, dashes and underscores")
    validate_hosts(hosts)
    directory.create(datacenter, hosts, primary)
    _print_hosts(directory, hosts)
    print(f"  {directory.path / SERVER_SETTINGS}: the settings of all servers; add yours here")
    print(f"  {directory.path / CLIENT_SETTINGS}: the settings of all client agents")
    print(f"  {directory.admin}: the CA key and the management token; do not copy it to any host")
    end = directory.authority().not_valid_after_utc.date()
    print(f"The certificates expire on {end}; `{PROGRAM} rotate certificates` renews them.")
    if sum(each.is_server for each in hosts) < 3:
        print("With fewer than three servers, the cluster stops when one of them fails.")
    start = _start_commands(directory, hosts)
    tokens = _tokens_command(directory)
    source = f". {_quoted(directory.admin / 'env.sh')}"
    if hosts[0].is_local:
        _print_commands(hosts, [*start, tokens, source])
        url = f"http://{hosts[0].url_address}:8500/ui/"
        print(f"Then try `{PROGRAM} members`, or sign in at {url}")
        print(f"with the token in {directory.admin / 'management.token'}.")
        print(f"`kill $(cat {_quoted(directory.data)}/*.pid)` stops the agents.")
    else:
        _print_commands(hosts, [*start, tokens])
        print(f"Then `{source}` points `{PROGRAM} members` and all other commands at it.")


def _add(directory: ClusterDirectory, hosts: Sequence[Host], users: Sequence[str]) -> None:
    changed = directory.add(hosts, users)
    for user in users:
        print(f"Wrote {directory.users / user}, with a certificate but no token.")
    if users:
        print("Hand over the directory and a token. Its holder runs `. DIR/env.sh`, and")
        print("`export REGISTRY_HTTP_TOKEN=TOKEN`.")
    if not hosts:
        return
    _print_hosts(directory, hosts)
    _print_commands(hosts, [_tokens_command(directory), *_start_commands(directory, hosts)])
    if directory.rotation_file("gossip").exists():
        print(f"Then finish `{PROGRAM} rotate gossip`: until then, they may be unable to join.")
    _print_changed(directory, changed)


def _remove(
    directory: ClusterDirectory,
    hosts: Sequence[Host],
    users: Sequence[str],
    wait_s: float,
    *,
    force: bool,
) -> None:
    """Change the cluster before the files, so that a failed command can be repeated."""
    cluster = directory.cluster()
    names = list(dict.fromkeys(each.name for each in hosts))
    for user in users:
        if directory.users / user not in directory.user_folders():
            raise CommandError(f"{directory.users} has no user {user}")
    for host in hosts:
        is_server = directory.is_server(host.name)
        if is_server != host.is_server and (is_server or (directory.hosts / host.name).exists()):
            kind = "server" if is_server else "client"
            raise CommandError(f"{host.name} is a {kind}: to remove it, write -{kind}={host.name}")
    if all(each.name in names for each in cluster.servers):
        raise CommandError("No server would remain: first add a new one with -add")
    if names:
        _end_hosts(directory, names, wait_s, force=force)
    changed = directory.remove(names, users)
    print(f"Removed {', '.join([*names, *users])}.")
    if users:
        print(f"Delete their tokens too. A copied certificate works until `{PROGRAM} rotate ca`.")
    _print_changed(directory, changed)


def _end_hosts(
    directory: ClusterDirectory, names: Sequence[str], wait_s: float, *, force: bool
) -> None:
    """Delete the tokens of these hosts, and take the hosts out of the member list."""
    cluster = directory.cluster()
    wanted = directory.tokens()
    remaining = [each for each in cluster.servers if each.name not in names]

    def end(server: Client) -> None:
        primary = _in_primary(server, cluster)
        found = host_tokens(primary, cluster.datacenter, names, wanted)
        for name in names:
            if not (found[name] or name in wanted or directory.is_server(name)):
                raise CommandError(f"{directory.hosts} has no host {name}")
        if not force:
            wait_until_stopped(server, names, wait_s)
        forget_members(server, names)
        tokens = [token for each in found.values() for token in each]
        ended = map(digest, [*tokens, *(wanted[it] for it in names if it in wanted)])
        with directory.locked():
            directory.save_revocations(Revocations(directory.revocations().deleted.union(ended)))
        delete_tokens(primary, tokens)

    servers = [Client(directory.client_settings(each)) for each in remaining]
    with_leader(servers, wait_s, end, "Error removing the hosts")


def _in_primary(server: Client, cluster: Cluster) -> Client:
    """Return a client for the primary datacenter. A token that is not copied yet looks deleted."""
    if cluster.primary is None:
        return server
    return Client(server.settings._replace(datacenter=cluster.primary.datacenter))


def _print_changed(directory: ClusterDirectory, changed: Sequence[Path]) -> None:
    """Say who needs the files that name the servers."""
    hosts = [each.parent.name for each in changed if each.parent.parent == directory.hosts]
    if hosts and not directory.cluster().servers[0].is_local:
        copy = f"scp -p {_quoted(directory.hosts)}/$h/agent.json root@$h:{CONFIG_DIR}/"
        print("The other hosts need the new list of servers for their next start. Run:\n")
        print(f"    for h in {' '.join(hosts)}; do {copy}; done\n")
    for script in (each for each in changed if each.name == "env.sh"):
        if script.parent == directory.admin:
            print(f"Run `. {_quoted(script)}` again: it now names another server.")
        else:
            print(f"Hand over {script} again: it now names another server.")


def _create_tokens(directory: ClusterDirectory, wait_s: float, revived: Sequence[str]) -> None:
    cluster = directory.cluster()
    servers = [Client(directory.client_settings(each)) for each in cluster.servers]
    wanted = directory.tokens()
    if unknown := [name for name in revived if name not in wanted]:
        raise UsageError(f"-revive={unknown[0]}: {directory.path} has no such host")
    known = directory.revocations()

    def create(server: Client) -> tuple[list[str], Revocations]:
        server = _in_primary(server, cluster)
        if cluster.primary:
            purpose = "Lets the servers of other datacenters copy the tokens"
            ensure_policy(server, REPLICATION_POLICY, 'acl = "write"\n', purpose)
        return create_tokens(server, wanted, revived, known)

    revoked, learned = with_leader(servers, wait_s, create)
    if learned != known:
        directory.save_revocations(learned)
    for name, title in SHARED_TOKENS.items():
        if name in revoked:
            raise CommandError(
                f"The {title} was deleted: bring it back with -revive={name}, or write the "
                f"current one to {directory.admin / 'cluster.json'}"
            )
    for name in revoked:
        warn(
            f"{name} has no token, because it was deleted. If the host is gone, remove it with "
            f"-remove. Otherwise bring the token back with -revive={name}."
        )
    hosts = wanted.keys() - revoked
    if reason := wait_for_agents(servers, hosts, wait_s, is_secondary=bool(cluster.primary)):
        warn(f"Warning! The tokens exist, but may not work yet: {reason}. See `{PROGRAM} status`.")
        return
    print(
        f"The cluster has a leader, and all {'other ' if revoked else ''}agents have their tokens."
    )


def _print_hosts(directory: ClusterDirectory, hosts: Sequence[Host]) -> None:
    print("Wrote a configuration with ACLs, TLS and gossip encryption:")
    for host in hosts:
        kind = "server" if host.is_server else "client agent"
        print(f"  {directory.hosts / host.name}: {kind}{host.address and f' at {host.address}'}")


def _print_commands(hosts: Sequence[Host], lines: Sequence[str]) -> None:
    if not hosts[0].is_local:
        print(f"Each host needs the program and its systemd unit: see `{PROGRAM} docs install`.")
    elif sys.platform == "darwin":
        print("macOS first needs `sudo ifconfig lo0 alias ADDRESS` for each address.")
    print("\nRun:\n", *(f"    {line}" for line in lines), "", sep="\n")


def _start_commands(directory: ClusterDirectory, hosts: Sequence[Host]) -> list[str]:
    config = f"{_quoted(directory.hosts)}/$h"
    data = f"{_quoted(directory.data)}/$h"
    each = f"for h in {' '.join(host.name for host in hosts)}; do"
    if hosts[0].is_local:
        return [f"{each} {PROGRAM} agent -config-dir={config} >>{data}.log 2>&1 & done"]
    start = f"chown -R registry: {CONFIG_DIR} && systemctl enable --now registry"
    return [
        f"{each} scp -p {config}/* root@$h:{CONFIG_DIR}/; done",
        f"{each} ssh root@$h '{start}'; done",
    ]


def _tokens_command(directory: ClusterDirectory) -> str:
    is_default = directory.path == Path(DEFAULT_DIRECTORY)
    return (
        f"{PROGRAM} init -create-tokens{'' if is_default else f' -dir={_quoted(directory.path)}'}"
    )


def _quoted(path: Path) -> str:
    return shlex.quote(str(path))
