"""Stores a key rotation's progress in the `init` directory, and deploys its files to the hosts."""

import fcntl
import os
import shlex
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
import psutil

from registry.api_objects.keys import FingerprintsObject
from registry.cli.command import PROGRAM, CommandError, Invocation
from registry.cli.init.cluster import CONFIG_DIR
from registry.cli.init.command import DEFAULT_DIRECTORY
from registry.cli.init.directory import SHARED_TOKENS, ClusterDirectory, read_json
from registry.cli.init.users import certificate_of
from registry.cli.output import warn
from registry.cli.processes import exit_text
from registry.cli.rotate.agents import ABSENT, ANSWER_S, SILENT, WAIT, Agents, Behind
from registry.cli.rotate.lock import cluster_lock
from registry.cli.rotate.staleness import (
    agent_config,
    validate_authority,
    validate_gossip_key,
    validate_lifetimes,
    validate_secrets_keys,
)
from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.runtime.private_files import open_private
from registry.values.text.durations import SECOND
from registry.values.text.goflags import Flag

FLAGS = (
    Flag(
        "deploy",
        "Shell command that copies the directory $FILES to the host $NODE, and reloads its agent. "
        "Without it, the rotation waits until you have done that.",
        default="",
        metavar="command",
    ),
    Flag(
        "dir",
        f"Directory created by `init`; default {DEFAULT_DIRECTORY}.",
        default="",
        metavar="path",
    ),
    WAIT,
)


class Progress(msgspec.Struct, frozen=True):
    step: int = 0  # the last step whose files are written
    key: str = ""  # the new key
    authority: str = ""
    old_authority: str = ""


class Rotation:
    def __init__(self, directory: ClusterDirectory, kind: str, deploy: str, wait_s: float) -> None:
        self.directory = directory
        self._deploy = deploy
        self._file = directory.rotation_file(kind)
        self._servers = directory.cluster().servers
        self.agents = Agents(map(directory.client_settings, self._servers), wait_s)
        self.progress = Progress()
        with directory.locked(), suppress(FileNotFoundError):
            self.progress = read_json(self._file, Progress)
        self._is_continued = self.progress.step > 0

    def advance(self, step: int, files: Callable[[], dict[Path, str]] = dict, **new: str) -> None:
        """Store the files of a step together with the progress, unless an earlier run did so."""
        if self.progress.step < step:
            self.progress = msgspec.structs.replace(self.progress, step=step, **new)
            self.write(lambda: {self._file: msgspec.json.encode(self.progress).decode(), **files()})

    def write(self, files: Callable[[], dict[Path, str]]) -> None:
        with self.directory.locked():  # keeps `init -add` from running at the same time
            self.directory.replace(files())

    def finish(self) -> None:
        self._file.unlink()
        if self._is_continued:
            warn("Warning! This finished an earlier rotation. After a break-in, rotate once more.")

    def hosts(self, *, only_servers: bool = False) -> dict[str, Path]:
        """The directory of each host by its name. `init -add` may add one at any time."""
        servers = {each.name for each in self.directory.cluster().servers}
        names = sorted(self.directory.tokens().keys() - SHARED_TOKENS.keys())
        return {n: self.directory.hosts / n for n in names if n in servers or not only_servers}

    def certificate_paths(self) -> list[Path]:
        """Return the certificate files of the administrator, the users and the servers."""
        servers = self.hosts(only_servers=True).values()
        users = map(certificate_of, self.directory.user_folders())
        return [
            self.directory.admin / "cli.pem",
            *users,
            *(each / "server.pem" for each in servers),
        ]

    def by_fingerprints(
        self, error: Callable[[FingerprintsObject], str | None]
    ) -> Callable[[], Behind]:
        """Return a function that fetches the agents' key fingerprints, and lists who is not ready.

        `error` gets one agent's fingerprints, and returns what is wrong with them or None.
        """
        # Remember the agents that were ready, because their answer to a later query may get lost.
        confirmed: set[str] = set()

        def check() -> Behind:
            behind = dict.fromkeys(self.hosts(), ABSENT)
            for agent in self.agents.fingerprints():
                name = agent.node
                if agent.answered:
                    behind[name] = error(agent) or ""
                    (confirmed.discard if behind[name] else confirmed.add)(name)
                elif agent.alive:
                    behind[name] = "" if name in confirmed else SILENT
                else:
                    behind[name] = ABSENT
            return {name: reason for name, reason in behind.items() if reason}

        return check

    def validate_files(self, *, with_secrets: bool = True) -> None:
        """Raise `CommandError` if the files in `hosts/` lack a key that the cluster uses.

        Call it within `Agents.until`, which handles failed requests.
        """
        if with_secrets:
            validate_secrets_keys(self.agents, self.hosts(only_servers=True).values())
        answers = self.agents.fingerprints()
        validate_authority(answers, self.hosts().values())
        validate_gossip_key(self.agents, answers, self.hosts().values())

    def deploy_until(self, goal: str, check: Callable[[], Behind]) -> None:
        """Like `Agents.until`, but also deploy the files to each host that has not confirmed."""
        served: set[str] = set()

        def deploy_and_check() -> Behind:
            behind = check()
            hosts = self.hosts()
            if due := sorted((behind.keys() & hosts.keys()) - served):
                self.validate_files()
                self.deploy([hosts[name] for name in due])
                served.update(due)
                behind = check()
            by_hand = " (it is not in hosts/: change its files yourself)"
            return {
                name: reason if name in hosts or reason == ABSENT else reason + by_hand
                for name, reason in behind.items()
            }

        self.agents.until(goal, deploy_and_check)

    def deploy(self, folders: Sequence[Path], pattern: str = "*") -> None:
        """Deploy these folders of `hosts/`, or print how to copy their files that match."""
        if self._deploy or self._servers[0].is_local:
            for folder in folders:
                (self._run_deploy if self._deploy else self._reload)(folder)
            return
        hosts = shlex.quote(str(self.directory.hosts))
        copy = f"scp -p {hosts}/$h/{pattern} root@$h:{CONFIG_DIR}/"
        reload = f"ssh root@$h 'chown -R registry: {CONFIG_DIR} && systemctl reload registry'"
        loop = f"for h in {' '.join(each.name for each in folders)}; do {copy} && {reload}; done"
        print(f"\nRun in another terminal, or use -deploy:\n\n    {loop}\n", flush=True)

    def _run_deploy(self, folder: Path) -> None:
        variables = os.environ | {"NODE": folder.name, "FILES": str(folder.absolute())}
        if status := subprocess.call(["sh", "-c", self._deploy], env=variables):
            raise CommandError(
                f"-deploy failed for {folder.name}: {exit_text(status)}. Run the same command to "
                "resume"
            )

    def _reload(self, folder: Path) -> None:
        config = agent_config(folder)
        host = config.get("client_addr", "127.0.0.1")
        address = f"http://[{host}]:8500" if ":" in host else f"http://{host}:8500"
        token_file = self.directory.client_settings(self._servers[0]).token_file
        try:
            Client(Settings(address, token_file=token_file)).put(
                "/v1/agent/reload", timeout=ANSWER_S
            )
        except AgentUnreachable:
            pass  # a stopped agent reads the files when it starts
        except ApiError as error:
            # Without a leader, as after certificates have expired, an agent cannot verify a token.
            if error.status != 403 or not _reload_by_signal(config.get("pid_file", "")):
                error.text = f"{folder.name} refuses to reload: {error.text}"
                raise


def _reload_by_signal(pid_file: str) -> bool:
    """Send SIGHUP if the file names a running agent, and return whether it was sent.

    A killed agent leaves its file behind, and SIGHUP would end a program that now has its id.
    """
    with suppress(OSError, ValueError, psutil.Error):
        process = psutil.Process(int(Path(pid_file).read_text()))
        if "agent" in process.cmdline():
            process.send_signal(signal.SIGHUP)
            return True
    return False


def has_directory(call: Invocation) -> bool:
    """Whether the command works on a directory from `init`, rather than only via `-http-addr`."""
    if call.command.http and call["http-addr"]:
        if call["dir"]:
            raise CommandError("-dir names the servers itself: leave out -http-addr")
        return False
    return bool(call["dir"]) or Path(DEFAULT_DIRECTORY).exists()


@contextmanager
def open_directory(call: Invocation, kind: str, otherwise: str) -> Iterator[Rotation]:
    """Lock the directory of `init` for a rotation, without asking the cluster.

    `otherwise` is the advice to print if the cluster has no directory from `init`.
    """
    if not has_directory(call):
        raise CommandError(f"Name the directory of `init` with -dir. Without one, {otherwise}")
    directory = ClusterDirectory(Path(call["dir"] or DEFAULT_DIRECTORY))
    if not directory.cluster().servers:
        raise CommandError(f"{directory.admin}/cluster.json names no server")
    with open(directory.admin / ".rotating", "w", opener=open_private) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CommandError(f"Another rotation is running in {directory.path}") from None
        yield Rotation(directory, kind, call["deploy"], call["wait"] / SECOND)


@contextmanager
def open_rotation(call: Invocation, kind: str, otherwise: str) -> Iterator[Rotation]:
    """Like `open_directory`, but also lock the cluster, and refuse an outdated directory."""
    with open_directory(call, kind, otherwise) as rotation:
        if rotation.directory.rotation_file("certificates").exists():
            path = rotation.directory.path
            raise CommandError(f"First finish `{PROGRAM} rotate certificates -dir={path}`")
        validate_lifetimes(rotation.certificate_paths())

        def is_current() -> Behind:
            # `rotate secrets` need not check the `secrets.keys` files, because it rewrites them.
            rotation.validate_files(with_secrets=kind != "secrets")
            return {}

        with cluster_lock(rotation.agents, rotation.directory.path):
            rotation.agents.until("the directory is current", is_current)
            yield rotation


def addressed_agents(call: Invocation) -> Agents:
    """Return the agents of the cluster that the HTTP flags point to."""
    return Agents([call.client.settings], call["wait"] / SECOND)
