"""The directory that `init` writes. Only its owner can read anything in it.

admin/         the authority's key, the management token, env.sh; it goes to no host
server.json    the settings of all servers, which the operator edits; client.json likewise
hosts/NAME/    the configuration directory of one agent, with a link to one of those two files
users/NAME/    a certificate and env.sh for a person or a CI job
data/          data, logs and process ids of the agents that run on this machine
"""

import fcntl
import json
import shlex
import shutil
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
from cryptography.x509 import Certificate

from registry.cli.command import PROGRAM, CommandError
from registry.cli.commands.local import new_gossip_key
from registry.cli.init.cluster import (
    CONFIG_DIR,
    DATA_DIR,
    DOMAIN,
    SERVER_SETTINGS,
    Cluster,
    Files,
    Host,
    Primary,
    Secrets,
    agent_token,
    cli_files,
    dns_token,
    host_files,
    new_id,
    replication_token,
    shared_files,
    with_servers,
)
from registry.cli.init.tokens import Revocations
from registry.cli.init.users import certificate_of, user_files
from registry.cli.json_input import parse_json
from registry.cli.tls.create import AUTHORITY_DAYS, AUTHORITY_NAME
from registry.client import Settings
from registry.runtime.certificates import certificates_in, new_authority, new_key
from registry.runtime.private_files import open_private, replace_private_file, sync_directory
from registry.values.text.file_text import file_text

#: Pseudo host names for the tokens that hosts share, as in `-revive=_dns`. No real host can have
#: these names.
DNS_TOKEN = "_dns"
REPLICATION_TOKEN = "_replication"
SHARED_TOKENS = {DNS_TOKEN: "DNS token", REPLICATION_TOKEN: "replication token"}

#: The file of each secret. `tls cert create` finds the authority by these names.
SECRET_FILES = Secrets(
    authority=f"{DOMAIN}-agent-ca.pem",
    authority_key=f"{DOMAIN}-agent-ca-key.pem",
    management_token="management.token",
    secrets_keys="secrets.keys",
)


class ClusterDirectory:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.admin = path / "admin"
        self.hosts = path / "hosts"
        self.users = path / "users"
        self.data = path / "data"
        self._description = self.admin / "cluster.json"
        self._journal = self.admin / "unwritten-files.json"
        self._revocations = self.admin / "revocations.json"

    def create(
        self, datacenter: str, hosts: Sequence[Host], primary: ClusterDirectory | None = None
    ) -> None:
        """Write a new cluster, which joins the datacenter of `primary` if that is given.

        Raises `CommandError` unless the directory is missing or empty.
        """
        if self.path.exists() and any(self.path.iterdir()):
            raise CommandError(f"{self.path} is not empty: choose another -dir, or use -add")
        servers = tuple(each for each in hosts if each.is_server)
        if primary:
            cluster, secrets = _new_secondary(datacenter, servers, primary)
        else:
            cluster, secrets = _new_primary(datacenter, servers)
        for_cli = cli_files(cluster, secrets)  # fails before any write if the authority is unusable
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        _write(self.path, {".gitignore": "*\n", **shared_files(cluster, secrets)})
        for folder in (self.admin, self.hosts):
            folder.mkdir(mode=0o700)
        if servers[0].is_local:
            self.data.mkdir(mode=0o700)
        _write(self.admin, dict(zip(SECRET_FILES, secrets, strict=True)))
        _write(self.admin, for_cli | {"env.sh": self._variables(servers[0])})
        self._write_hosts(cluster, hosts)
        self.replace(self.described(cluster))

    def add(self, hosts: Sequence[Host], users: Sequence[str] = ()) -> list[Path]:
        """Write further hosts and users, and return the files of the others that have changed.

        Raises `CommandError` if a name or a server's address is in use.
        """
        self.cluster()  # if the directory is missing, fail here with a clear message
        with self.locked():
            return self._add(hosts, users)

    def _add(self, hosts: Sequence[Host], users: Sequence[str]) -> list[Path]:
        cluster = self.cluster()
        taken = {each.name.lower() for each in self.users.glob("*")}
        for user in users:
            if user.lower() in taken:
                raise CommandError(f"{self.users / user} exists: copy it, or choose another name")
            taken.add(user.lower())
        names = {each.name.lower() for each in self.hosts.iterdir()}
        for host in hosts:
            if host.name.lower() in names:
                raise CommandError(
                    f"{self.hosts / host.name} exists: to replace the host, first run "
                    f"`{PROGRAM} init -remove` for it"
                )
            if not (settings := self.path / host.settings_file).exists():
                raise CommandError(f"{settings} is missing: copy it from one of the hosts")
        replaced = {each.name for each in hosts}
        kept = [each for each in cluster.servers if each.name not in replaced]
        validate_hosts([*kept, *hosts])
        servers = (*kept, *(each for each in hosts if each.is_server))
        after = msgspec.structs.replace(cluster, servers=servers)
        changed = self._referring_files(cluster, after)
        self._write_hosts(after, hosts)
        self.replace(changed | self.described(after))
        for user in users:
            files = user_files(after, self.secrets(), self.users / user)
            self.users.mkdir(mode=0o700, exist_ok=True)
            (self.users / user).mkdir(mode=0o700)
            _write(self.users / user, files)
        return list(changed)

    def remove(self, hosts: Collection[str], users: Collection[str]) -> list[Path]:
        """Delete these hosts and users, and return the files of the others that have changed."""
        with self.locked():
            before = self.cluster()
            servers = tuple(each for each in before.servers if each.name not in hosts)
            after = msgspec.structs.replace(before, servers=servers)
            gone = {*(self.hosts / it for it in hosts), *(self.users / it for it in users)}
            referring = self._referring_files(before, after)
            changed = {path: text for path, text in referring.items() if path.parent not in gone}
            self.replace(changed | self.described(after))
            for folder in filter(Path.exists, gone):
                shutil.rmtree(folder)
        return list(changed)

    def _referring_files(self, before: Cluster, after: Cluster) -> dict[Path, str]:
        """Return the new content of the files that name servers, if it differs."""
        if before.servers == after.servers:
            return {}
        addresses = {each.name: each.address for each in before.servers}
        files = {}
        for name in sorted(self.tokens().keys() - SHARED_TOKENS.keys()):
            path = self.hosts / name / "agent.json"
            files[path] = with_servers(read_text(path), addresses.get(name, ""), before, after)
        urls = [each.https_url for each in after.servers]
        scripts = [each / "env.sh" for each in (self.admin, *self.user_folders())]
        for path in filter(Path.exists, scripts):
            files[path] = read_text(path)
            for gone in {each.https_url for each in before.servers} - set(urls):
                files[path] = files[path].replace(shlex.quote(gone), shlex.quote(urls[0]))
        return {path: text for path, text in files.items() if text != read_text(path)}

    def user_folders(self) -> list[Path]:
        return sorted(each for each in self.users.glob("*") if certificate_of(each).exists())

    def is_server(self, name: str) -> bool:
        has_link = (self.hosts / name / SERVER_SETTINGS).exists()
        return has_link or any(each.name == name for each in self.cluster().servers)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Lock the directory against other commands, and complete an interrupted `replace`."""
        # Lock this file, because no command ever replaces it.
        with open(self.admin / SECRET_FILES.management_token) as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if self._journal.exists():
                self._apply_journal()
            yield

    def replace(self, files: Mapping[Path, str]) -> None:
        """Replace all of these files or none, even after a crash, by first writing a journal.

        Otherwise a crash could leave a key without its certificate.
        """
        texts = {str(path.relative_to(self.path)): text for path, text in files.items()}
        replace_private_file(self._journal, json.dumps(texts).encode())
        sync_directory(self.admin)
        self._apply_journal()

    def _apply_journal(self) -> None:
        for name, text in read_json(self._journal, dict[str, str]).items():
            if (path := self.path / name).parent.exists():  # skip the files of removed hosts
                replace_private_file(path, text.encode())
                sync_directory(path.parent)
        self._journal.unlink()
        sync_directory(self.admin)

    def rotation_file(self, kind: str) -> Path:
        """Return the file that holds the progress of an unfinished `rotate`."""
        return self.admin / f"rotation-{kind}.json"

    def described(self, cluster: Cluster) -> dict[Path, str]:
        """Return {path: content} for `admin/cluster.json`, to be passed to `replace`."""
        return {self._description: msgspec.json.format(msgspec.json.encode(cluster)).decode()}

    def cluster(self) -> Cluster:
        """Read `admin/cluster.json`. Raises `CommandError` if it is missing or invalid."""
        try:
            return read_json(self._description, Cluster)
        except FileNotFoundError:
            raise CommandError(
                f"{self._description} is missing: run {PROGRAM} init first, or name its -dir"
            ) from None

    def secrets(self) -> Secrets:
        return Secrets(*(read_text(self.admin / name) for name in SECRET_FILES))

    def authority(self) -> Certificate:
        """Return the authority that signs new certificates. Raises `CommandError`."""
        return read_certificate(self.admin / SECRET_FILES.authority)

    def tokens(self) -> dict[str, dict[str, Any]]:
        """Return the agent tokens by host name, and the shared tokens. Raises `CommandError`."""
        cluster = self.cluster()
        servers = {each.name for each in cluster.servers}
        tokens = {DNS_TOKEN: dns_token(cluster)}
        if cluster.primary:
            tokens[REPLICATION_TOKEN] = replication_token(cluster, cluster.primary)
        for path in sorted(self.hosts.glob("*/agent.json")):
            try:
                config = json.loads(path.read_bytes())
                name, secret = config["node_name"], config["acl"]["tokens"]["agent"]
            except ValueError, LookupError, TypeError:
                name = secret = ""
            if not (name and secret and isinstance(secret, str)):
                raise CommandError(f"{path} must be JSON with node_name and acl.tokens.agent")
            is_removed = path.with_name(SERVER_SETTINGS).exists() and name not in servers
            # Skip a folder that is not named after its node: it was moved aside when the host was
            # replaced.
            if name == path.parent.name and not is_removed:
                tokens[name] = agent_token(cluster, name, secret)
        return tokens

    def revocations(self) -> Revocations:
        """Read the record of deleted tokens. Raises `CommandError`."""
        if not self._revocations.exists():
            return Revocations()
        return read_json(self._revocations, Revocations)

    def save_revocations(self, known: Revocations) -> None:
        replace_private_file(self._revocations, msgspec.json.encode(known, order="sorted"))

    def client_settings(self, server: Host) -> Settings:
        """The settings of a client with the management token."""
        admin = self.admin.absolute()
        return Settings(
            address=server.https_url,
            token_file=str(admin / SECRET_FILES.management_token),
            ca_file=str(admin / SECRET_FILES.authority),
            client_cert=str(admin / "cli.pem"),
            client_key=str(admin / "cli-key.pem"),
        )

    def _variables(self, server: Host) -> str:
        settings = self.client_settings(server)
        variables = {
            "HTTP_ADDR": settings.address,
            "CACERT": settings.ca_file,
            "CLIENT_CERT": settings.client_cert,
            "CLIENT_KEY": settings.client_key,
        }
        values = {name: shlex.quote(value) for name, value in variables.items()}
        # Not HTTP_TOKEN_FILE: as in Consul, that would win over the flag -token.
        values["HTTP_TOKEN"] = f'"$(cat {shlex.quote(settings.token_file)})"'
        return "".join(f"export REGISTRY_{name}={value}\n" for name, value in values.items())

    def _write_hosts(self, cluster: Cluster, hosts: Sequence[Host]) -> None:
        secrets = self.secrets()
        for host in hosts:
            folder = self.hosts / host.name
            local = (folder.absolute(), self.data.absolute() / host.name)
            places = local if host.is_local else (CONFIG_DIR, DATA_DIR)
            files = host_files(cluster, secrets, host, new_id(), *places)
            folder.mkdir(mode=0o700)
            _write(folder, files)
            (folder / host.settings_file).symlink_to(Path("..", "..", host.settings_file))


def _new_primary(datacenter: str, servers: tuple[Host, ...]) -> tuple[Cluster, Secrets]:
    cluster = Cluster(datacenter, servers, len(servers), new_gossip_key(), new_id())
    key = new_key()
    authority = new_authority(key, AUTHORITY_NAME, timedelta(days=AUTHORITY_DAYS))
    return cluster, Secrets(authority, key, f"{new_id()}\n", f"{new_gossip_key()}\n")


def _new_secondary(
    datacenter: str, servers: tuple[Host, ...], directory: ClusterDirectory
) -> tuple[Cluster, Secrets]:
    """Take the gossip key, the authority and the management token from the primary's directory."""
    if not directory.admin.is_dir():
        raise CommandError(f"-primary={directory.path} is not a directory that `init` has written")
    with directory.locked():
        _validate_primary(directory, datacenter, servers)
        first = directory.cluster()
        secrets = directory.secrets()
    primary = Primary(first.datacenter, tuple(it.url_address for it in first.servers), new_id())
    cluster = Cluster(datacenter, servers, len(servers), first.gossip_key, new_id(), primary)
    return cluster, secrets._replace(secrets_keys=f"{new_gossip_key()}\n")


def _validate_primary(
    directory: ClusterDirectory, datacenter: str, servers: Sequence[Host]
) -> None:
    cluster = directory.cluster()
    if cluster.primary:
        raise CommandError(
            f"{cluster.datacenter} is not the primary datacenter: give -primary the directory of "
            f"{cluster.primary.datacenter}"
        )
    if cluster.datacenter == datacenter:
        raise CommandError(f"The primary is named {datacenter}: choose another -datacenter")
    for kind in ("gossip", "ca"):
        if directory.rotation_file(kind).exists():
            raise CommandError(f"First finish `{PROGRAM} rotate {kind} -dir={directory.path}`")
    if directory.authority().not_valid_after_utc < datetime.now(UTC):
        raise CommandError(
            f"The authority has expired: run `{PROGRAM} rotate certificates -dir={directory.path}`"
        )
    # Node names may repeat in another datacenter, so compare only the addresses.
    validate_hosts([msgspec.structs.replace(it, name="") for it in (*cluster.servers, *servers)])


def validate_hosts(hosts: Sequence[Host]) -> None:
    """Raise `CommandError` unless these hosts can be one cluster."""
    if not any(each.is_server for each in hosts):
        raise CommandError("A cluster needs servers: name each with -server=NAME=ADDRESS")
    if len({each.is_local for each in hosts}) > 1:
        raise CommandError(
            "Give a loopback address to all hosts or to none: "
            "in a cluster on one machine, each host is NAME=127.0.0.N"
        )
    seen: set[str] = set()
    for host in hosts:
        for word in filter(None, {host.name.lower(), host.address}):
            if word in seen:
                raise CommandError(f"Two hosts have {word}: give each its own name and address")
            seen.add(word)


def read_text(path: Path) -> str:
    """Return the text of a file whose content is ASCII, except for remarks in any encoding."""
    return file_text(path.read_bytes(), errors="replace")


def read_certificate(path: Path) -> Certificate:
    """Return the first certificate of a file. Raises `CommandError` if it has none."""
    if found := certificates_in(path.read_bytes()):
        return found[0]
    raise CommandError(f"{path} has no certificate: restore the file from your backup")


def read_json[T](path: Path, kind: type[T]) -> T:
    """Decode a JSON file. Raises `CommandError` if the content is invalid."""
    content = parse_json(read_text(path), f"{path}:")
    try:
        return msgspec.convert(content, kind)
    except msgspec.ValidationError as error:
        raise CommandError(
            f"{path} is not as this command wrote it; undo your edit ({error})"
        ) from error


def _write(folder: Path, files: Files) -> None:
    """Write new private files. Raises `FileExistsError` rather than replace one."""
    for name, text in files.items():
        with open(folder / name, "x", encoding="utf-8", opener=open_private) as file:
            file.write(text)
