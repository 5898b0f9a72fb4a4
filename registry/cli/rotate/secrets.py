"""`rotate secrets`: the key that encrypts secrets. `admin/secrets.keys` never loses a key."""

from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from registry.api_objects.base import ApiObject
from registry.api_objects.keys import SecretsKeysObject, ServerKeysObject
from registry.cli.command import PROGRAM, CommandError, Invocation, UsageError, command
from registry.cli.commands.local import new_gossip_key
from registry.cli.init.cluster import RETIRED, keys_in_use
from registry.cli.init.directory import SECRET_FILES, read_text
from registry.cli.output import warn
from registry.cli.responses import decode
from registry.cli.rotate.agents import ABSENT, ANSWER_S, Agents, Behind
from registry.cli.rotate.rotation import FLAGS, Rotation, addressed_agents, open_rotation
from registry.client import AgentUnreachable, ApiError
from registry.runtime.key_files import read_keys
from registry.values.encryption.fingerprints import fingerprint
from registry.values.text.goflags import Flag, switch

#: The endpoint of the plugin `backup`.
_BACKUP = "/v1/backup"


class _BackupAttempt(ApiObject, frozen=True):
    time_ms: int
    error: str = ""


class _BackupReport(ApiObject, frozen=True):
    """A part of the plugin's response. The core cannot import the plugin's own type."""

    last: _BackupAttempt | None
    failure: _BackupAttempt | None


@command(
    "rotate secrets [options]",
    *FLAGS,
    switch("reencrypt", "Only encrypt all secrets with the current key; it needs no `init`."),
    Flag(
        "restore-key",
        "Only give a retired key back to the servers, for an older snapshot; repeatable.",
        repeat=True,
        metavar="fingerprint",
    ),
    http="client",
)
def rotate_secrets(call: Invocation) -> None:
    """Replaces the key that encrypts secrets, and re-encrypts all of them, without a restart.

    That includes old versions and stored releases. Clients may write meanwhile. All servers must
    run. After an interruption, the same command continues. admin/secrets.keys keeps the old keys.
    If the servers make backups, it waits for a new one before it takes the old key away.
    """
    call.validate_argument_count(0)
    if call["reencrypt"]:
        if call["dir"] or call["deploy"] or call["restore-key"]:
            raise UsageError("-reencrypt changes no files, and takes only -wait and the HTTP flags")
        _reencrypt(addressed_agents(call))
        return
    by_hand = f'use -reencrypt: see "Rotations" in `{PROGRAM} docs encryption`'
    with open_rotation(call, "secrets", by_hand) as rotation:
        keys = _Keys(rotation)
        keys.survey()
        if call["restore-key"]:
            keys.restore(call["restore-key"])
        else:
            keys.rotate()


def _reencrypt(agents: Agents) -> None:
    def attempt() -> Behind:
        agents.ask("PUT", "/v1/operator/reencrypt", timeout=max(agents.wait_s, ANSWER_S))
        report = agents.secrets_keys()
        needed = {each.fingerprint for each in report.needed}
        return _behind(
            report,
            lambda server: needed <= {server.encrypts},
            "has secrets encrypted with another key",
        )

    def checked_attempt() -> Behind:
        # All servers must first agree on the key. Otherwise the leader would make all secrets
        # unreadable for a server that lacks the leader's key.
        report = agents.secrets_keys()
        keys = {each.encrypts for each in report.servers if not each.error}
        return _behind(report, lambda _: len(keys) == 1, "differs in its first key") or attempt()

    agents.until("all secrets are encrypted with the first key", checked_attempt)
    _back_up(agents)


def _back_up(agents: Agents) -> None:
    """If the servers make backups, request a backup with the new key. A failure is not fatal."""

    def is_saved() -> Behind:
        report = decode(agents.ask("GET", _BACKUP), _BackupReport)
        if report.last and report.last.time_ms >= asked_ms:
            return {}
        if report.failure and report.failure.time_ms >= asked_ms:
            raise CommandError(report.failure.error)
        return {"the leader": "has not saved it yet"}

    try:
        asked_ms = decode(agents.ask("POST", _BACKUP), _BackupAttempt).time_ms
        agents.until("a new backup needs no old key", is_saved)
    except (AgentUnreachable, ApiError, CommandError) as error:
        if isinstance(error, ApiError) and error.status == 404:  # there is no backup plugin
            print("Save a new snapshot: the earlier ones need the old key.")
        else:
            warn(f"Warning! The last backup needs the old key, and a new one has failed: {error}")


def _behind(
    report: SecretsKeysObject, is_done: Callable[[ServerKeysObject], bool], otherwise: str
) -> Behind:
    return {
        each.node: f"does not answer ({each.error})" if each.error else otherwise
        for each in report.servers
        if each.error or not is_done(each)
    }


class _Keys:
    """Rotates or restores the keys that encrypt secrets. Keys are identified by fingerprint."""

    def __init__(self, rotation: Rotation) -> None:
        self._rotation = rotation
        self._path = rotation.directory.admin / SECRET_FILES.secrets_keys
        #: All known keys, including keys that the operator has added only in `hosts/`.
        self._known = {
            fingerprint(key): b64encode(key).decode()
            for path in (self._path, *self._host_files())
            for key in read_keys(str(path)).values()
        }
        #: The keys that a server has or needs. The first key encrypts.
        self._used: list[str] = []

    def survey(self) -> None:
        """Ask the servers which keys they use. Raises `CommandError` if our files lack one."""

        def check() -> Behind:
            report = self._rotation.agents.secrets_keys()
            servers = report.servers
            used = [each.encrypts for each in servers if each.encrypts]
            # The most common key comes first, since one server may have old files.
            used = sorted(used, key=used.count, reverse=True)
            used += [key for each in servers for key in each.loaded]
            used += [each.fingerprint for each in report.needed]
            if unknown := ", ".join(sorted(set(used) - self._known.keys())):
                raise CommandError(
                    f"The cluster uses a key that {self._path} lacks: {unknown}. Add it from a "
                    "server or another copy of the directory. Only if it is lost, delete its "
                    "secrets. With a key service, use -reencrypt"
                )
            self._used = used
            return self._absent(report) | _behind(report, lambda server: True, "")

        self._rotation.agents.until("all servers are running", check)

    def restore(self, wanted: Sequence[str]) -> None:
        for key in wanted:
            if key not in self._known:
                raise CommandError(f"{self._path} has no key {key}, only {', '.join(self._known)}")
        # Keep all keys that are not retired, including the new key of an unfinished rotation.
        in_files = keys_in_use(read_text(self._path))
        keys = [*self._used, *wanted, *(k for k, text in self._known.items() if text in in_files)]
        self._give(keys, "all servers have the key, until the next rotation")

    def rotate(self) -> None:
        """Distribute a new key, re-encrypt all secrets with it, and retire the old keys.

        A resumed rotation re-encrypts again, since a restore may have brought old secrets back.
        """
        rotation = self._rotation
        rotation.advance(1, key=new_gossip_key())
        new = fingerprint(b64decode(rotation.progress.key))
        self._known[new] = rotation.progress.key
        if rotation.progress.step == 1:
            self._give([*self._used, new], "all servers can decrypt with the new key")
        rotation.advance(2)
        self._give([new, *self._used], "all servers encrypt with it")
        _reencrypt(rotation.agents)
        self._give([new], "no server has an old key")
        rotation.finish()
        print(f"The secrets key is now {new}. Back up {self._path} again.")
        print("That file keeps the old key. To restore an earlier snapshot, use -restore-key.")

    def _give(self, keys: Sequence[str], goal: str) -> None:
        """Write these keys for the servers, and wait until each has exactly them."""

        def is_done(server: ServerKeysObject) -> bool:
            return (server.encrypts, set(server.loaded)) == (keys[0], set(keys))

        def check() -> Behind:
            report = self._rotation.agents.secrets_keys()
            if any(each.fingerprint not in keys for each in report.needed):
                raise CommandError(
                    "A secret encrypted with an old key has come back: repeat the command"
                )
            return self._absent(report) | _behind(
                report, is_done, "has not loaded its secrets.keys"
            )

        self._rotation.write(partial(self._files, keys))
        self._rotation.deploy_until(goal, check)

    def _files(self, keys: Sequence[str]) -> dict[Path, str]:
        used = "".join(f"{self._known[key]}  # {key}\n" for key in dict.fromkeys(keys))
        retired = (f"{text}  {RETIRED} {k}\n" for k, text in self._known.items() if k not in keys)
        return {self._path: used + "".join(retired), **dict.fromkeys(self._host_files(), used)}

    def _host_files(self) -> Iterable[Path]:
        return (each / "secrets.keys" for each in self._rotation.hosts(only_servers=True).values())

    def _absent(self, report: SecretsKeysObject) -> Behind:
        answered = {each.node for each in report.servers}
        return dict.fromkeys(self._rotation.hosts(only_servers=True).keys() - answered, ABSENT)
