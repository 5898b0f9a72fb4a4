"""`rotate ca`: the certificate authority, and the certificates of the servers and of `admin/`."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path

from registry.api_objects.keys import FingerprintsObject
from registry.cli.command import PROGRAM, Invocation, command, fails_as
from registry.cli.init.directory import SECRET_FILES, ClusterDirectory, read_text
from registry.cli.rotate.agents import ONLY_DATACENTER, Behind
from registry.cli.rotate.rotation import FLAGS, Rotation, open_rotation
from registry.cli.tls.create import AUTHORITY_DAYS, AUTHORITY_NAME
from registry.client import AgentUnreachable, Client
from registry.runtime.certificates import (
    CLOCK_SKEW,
    by_fingerprint,
    new_authority,
    new_key,
    public_key,
    renewed_certificate,
)
from registry.values.text.goflags import switch

_BY_HAND = f'follow "Rotations" in `{PROGRAM} docs encryption`'


@command(
    "rotate ca [options]",
    *FLAGS,
    ONLY_DATACENTER,
    switch("keep-old", "Stop while both authorities are trusted, to renew other certificates."),
    http="",
)
def rotate_ca(call: Invocation) -> None:
    """Replaces the certificate authority of `init` and its certificates, without a restart.

    All agents must be up. If interrupted, run the command again to resume. Your other clients of
    the HTTPS API need the new authority and a certificate signed by it.
    """
    call.validate_argument_count(0)
    with open_rotation(call, "ca", _BY_HAND) as rotation:
        if rotation.progress.step < 2:
            rotation.agents.until("the clocks agree", partial(_wrong_clocks, rotation.directory))
        if not rotation.progress.step:
            _begin(rotation, others_are_gone=call["only-datacenter"])
        if rotation.progress.step == 1:
            _deploy(rotation, "all agents trust the new authority")
        rotation.advance(2, partial(_signed_files, rotation))
        if rotation.progress.step == 2:
            _deploy(rotation, "all servers have certificates signed by it")
            if call["keep-old"]:
                print("The old authority is trusted until you repeat this without -keep-old.")
                return
        old = rotation.progress.old_authority
        rotation.advance(3, partial(trusting_files, rotation, lambda trusted: trusted | {old: ""}))
        _deploy(rotation, "no agent trusts the old authority")
        rotation.finish()
    admin = rotation.directory.admin
    print(f"The authority is replaced. Back up {admin} again.")
    print(
        f"Other clients of the HTTPS API, such as Prometheus, now need the new "
        f"{admin / SECRET_FILES.authority}, and a new certificate if they have one. Their open "
        "connections still work, but the next connection fails, for example after a restart."
    )
    if rotation.directory.user_folders():
        print(
            f"Hand over the directories in {rotation.directory.users} again: they have new files."
        )


def _wrong_clocks(directory: ClusterDirectory) -> Behind:
    """Return the servers whose clock is far from ours.

    They might reject certificates that we create, which would lock everybody out.
    """
    behind = {}
    for server in directory.cluster().servers:
        with suppress(AgentUnreachable):  # the next check reports an unreachable server
            date = Client(directory.client_settings(server)).get("/v1/agent/self").headers["date"]
            if (skew := abs(parsedate_to_datetime(date) - datetime.now(UTC))) > CLOCK_SKEW / 2:
                minutes = skew / timedelta(minutes=1)
                behind[server.name] = f"differs from this machine's clock by {minutes:.0f} minutes"
    return behind


def _begin(rotation: Rotation, *, others_are_gone: bool) -> None:
    path = rotation.directory.admin / SECRET_FILES.authority
    old = next(iter(by_fingerprint(read_text(path))), "")
    running = rotation.by_fingerprints(
        lambda agent: None if agent.issuer in ("", old) else f"has no certificate signed by {path}"
    )

    def is_ready() -> Behind:
        refusal = (
            f"Other datacenters depend on this authority. If it expires, run `{PROGRAM} rotate "
            'certificates` for each datacenter. To replace it, follow "Replace the certificate '
            f'authority" in `{PROGRAM} docs datacenters`'
        )
        rotation.agents.validate_alone(refusal, others_are_gone=others_are_gone)
        return running()

    rotation.agents.until("all agents are running", is_ready)
    key = new_key()
    authority = new_authority(key, AUTHORITY_NAME, timedelta(days=AUTHORITY_DAYS))
    files = partial(trusting_files, rotation, lambda trusted: trusted | by_fingerprint(authority))
    rotation.advance(1, files, key=key, authority=authority, old_authority=old)


def _deploy(rotation: Rotation, goal: str) -> None:
    progress = rotation.progress
    [new] = by_fingerprint(progress.authority)

    def error(agent: FingerprintsObject) -> str | None:
        if new not in agent.authorities:
            return "lacks the new authority"
        if progress.step >= 2 and agent.issuer not in ("", new):
            return "has its old certificate"
        if progress.step >= 3 and progress.old_authority in agent.authorities:
            return "trusts the old authority"
        return None

    rotation.deploy_until(goal, rotation.by_fingerprints(error))


def trusting_files(
    rotation: Rotation, change: Callable[[dict[str, str]], dict[str, str]]
) -> dict[Path, str]:
    """Apply `change` to each file of trusted CAs, keeping CAs that the operator has added."""
    folders = (*rotation.hosts().values(), *rotation.directory.user_folders())
    paths = [each / "ca.pem" for each in folders]
    paths.append(rotation.directory.admin / SECRET_FILES.authority)
    return {each: "".join(change(by_fingerprint(read_text(each))).values()) for each in paths}


def _signed_files(rotation: Rotation) -> dict[Path, str]:
    admin = rotation.directory.admin
    new = rotation.progress
    # `init -add` and `tls cert create` sign with the first authority of the file.
    files = trusting_files(rotation, lambda trusted: by_fingerprint(new.authority) | trusted)
    files[admin / SECRET_FILES.authority_key] = new.key
    return files | renewed_files(rotation.certificate_paths(), new.authority, new.key)


def renewed_files(paths: Iterable[Path], authority: str, authority_key: str) -> dict[Path, str]:
    """Return a new key and certificate for each certificate file. Raises `CommandError`."""
    files = {}
    for path in paths:
        key = new_key()
        files[path.with_stem(f"{path.stem}-key")] = key
        with fails_as(str(path)):
            former = read_text(path)
            files[path] = renewed_certificate(former, authority, authority_key, public_key(key))
    return files
