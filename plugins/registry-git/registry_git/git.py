"""Asks a git host for the head of a branch, and turns that commit into the files of a release.

Each commit gets a new shallow clone. So no state can be left over from a crash or a force-push.

The content of a repository is not trusted. git runs without the host's configuration, so it has no
hook and no filter to run, and it fetches no submodule. The size of a commit is checked before its
checkout. `Directory`, which `release apply` uses too, follows no link out of the folder.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import signal
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import IO
from urllib.parse import urlsplit

from registry.cli.command import CommandError
from registry.cli.release.directory import Directory
from registry.plugin_api import ReleaseFiles

from .settings import Repository

#: The limit for the download of a commit, and for its checkout.
COMMIT_BYTES_MAX = 256 << 20
#: The limit for git's output. It is enough to list about 100,000 files.
OUTPUT_BYTES_MAX = 12 << 20
#: The maximum depth of folders. Deeper nesting could overflow Python's recursive directory
#: functions.
DEPTH_MAX = 100
TIMEOUT_S = 120.0

#: The longest message and author that a release stores.
_MESSAGE_MAX, _AUTHOR_MAX = 1024, 256
_ERROR_MAX = 500

#: git cannot limit the size of a download, but the shell can limit each file that git writes.
_LIMITED_GIT = f'trap "" XFSZ; ulimit -f {COMMIT_BYTES_MAX // 512}; exec git "$@"'
#: Passes the password in the environment, because other users can read a process's arguments.
_CREDENTIAL_HELPER = '!f() { printf "username=%s\\npassword=%s\\n" "$USERNAME" "$PASSWORD"; }; f'


class GitError(Exception):
    """A commit cannot be fetched or read. The text has no credentials."""


async def head_of(repository: Repository) -> str:
    """The id of the newest commit of the branch. Raises `GitError` and `OSError`."""
    ref = f"refs/heads/{repository.branch}"
    listed = await _git(repository, Path("/"), "ls-remote", "--", repository.url, ref)
    for line in listed.splitlines():
        commit, _, name = line.partition("\t")
        if name == ref:
            return commit
    raise GitError(f"there is no branch {repository.branch}")


async def fetch(repository: Repository, parent: Path) -> ReleaseFiles:
    """Read the newest commit, by a clone below `parent`. Raises `GitError` and `OSError`."""
    clone = Path(await asyncio.to_thread(tempfile.mkdtemp, dir=parent))
    try:
        options = ["--quiet", "--depth=1", "--no-tags", "--no-checkout", "--template="]
        options.append(f"--branch={repository.branch}")
        await _git(repository, clone, "clone", *options, "--", repository.url, ".")
        listing = await _git(repository, clone, "ls-tree", "-r", "-t", "-l", "-z", "HEAD")
        await asyncio.to_thread(_validate_size, listing)
        await _git(repository, clone, "reset", "--quiet", "--hard")
        about = await _git(repository, clone, "log", "-1", "--format=%H%n%an <%ae>%n%s")
        commit, author, subject = about.split("\n", 2)
        files, unreadable = await asyncio.to_thread(_read, repository, clone)
    finally:
        await asyncio.to_thread(shutil.rmtree, clone, ignore_errors=True)
    return ReleaseFiles(
        repository=repository.release_name,
        files=files,
        unreadable=unreadable,
        message=subject.strip()[:_MESSAGE_MAX],
        commit=commit,
        commit_author=author[:_AUTHOR_MAX],
    )


def _validate_size(listing: str) -> None:
    """Refuse a commit that is too large. A small download can unpack to any size."""
    total_bytes = 0
    for entry in filter(None, listing.split("\0")):
        facts, _, path = entry.partition("\t")
        size = facts.split()[-1]  # "-" for a folder or a submodule
        total_bytes += int(size) if size.isdigit() else 0
        if path.count("/") > DEPTH_MAX:
            raise GitError(f"the commit has over {DEPTH_MAX} levels of folders")
    if total_bytes > COMMIT_BYTES_MAX:
        raise GitError(f"the files of the commit have over {COMMIT_BYTES_MAX >> 20} MiB")


def _read(repository: Repository, clone: Path) -> tuple[dict[str, bytes], dict[str, str]]:
    root = clone.resolve() / repository.folder
    if os.path.realpath(root) != str(root) or not root.is_dir():
        raise GitError(f"the commit has no folder {repository.path}")

    def relative(text: str) -> str:
        return text.replace(f"{clone.resolve()}/", "").replace(str(root), "the repository")

    try:
        files, unreadable = Directory(root).read_all()
    except CommandError as error:
        raise GitError(relative(str(error))) from error
    return files, {path: relative(reason) for path, reason in unreadable.items()}


async def _git(repository: Repository, directory: Path, *arguments: str) -> str:
    """Return the output of a git command. A timeout or a cancellation kills git, and its ssh."""
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        process = await asyncio.create_subprocess_exec(
            *("sh", "-c", _LIMITED_GIT, "git", *arguments),
            cwd=directory,
            env=_environment(repository),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=output,
            stderr=errors,
            start_new_session=True,
        )
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await _wait_or_kill(process)
        except TimeoutError:
            raise GitError(f"git {arguments[0]} took over {TIMEOUT_S:g} s") from None
        if process.returncode == 0:
            return await asyncio.to_thread(_text_of, output)
        said = await asyncio.to_thread(_text_of, errors)
    if repository.password:  # the git host may quote the password in an error
        said = said.replace(repository.password, "hidden")
    raise GitError(f"git {arguments[0]} failed: {' '.join(said[-_ERROR_MAX:].split())}")


async def _wait_or_kill(process: asyncio.subprocess.Process) -> None:
    try:
        await process.wait()
    except asyncio.CancelledError:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        while process.returncode is None:
            with suppress(asyncio.CancelledError):  # a stopping agent cancels more than once
                await process.wait()
        raise


def _text_of(file: IO[bytes]) -> str:
    if file.seek(0, os.SEEK_END) > OUTPUT_BYTES_MAX:
        raise GitError(f"git printed over {OUTPUT_BYTES_MAX >> 20} MiB: the commit is too large")
    file.seek(0)
    return file.read().decode(errors="replace")


def _environment(repository: Repository) -> dict[str, str]:
    config = {"http.lowSpeedLimit": "1", "http.lowSpeedTime": "30", "fetch.unpackLimit": "1"}
    if repository.ca_file:
        config["http.sslCAInfo"] = repository.ca_file
    if repository.password:
        # Limit the password to this host, so that a redirect cannot send it elsewhere.
        url = urlsplit(repository.url)
        config[f"credential.{url.scheme}://{url.netloc}.helper"] = _CREDENTIAL_HELPER
    environment = {name: it for name, it in os.environ.items() if not name.startswith("GIT_")}
    for number, (key, value) in enumerate(config.items()):
        environment |= {f"GIT_CONFIG_KEY_{number}": key, f"GIT_CONFIG_VALUE_{number}": value}
    return environment | {
        "GIT_CONFIG_COUNT": str(len(config)),
        "GIT_CONFIG_GLOBAL": os.devnull,
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_ALLOC_LIMIT": str(COMMIT_BYTES_MAX),  # the memory for one object
        "GIT_ALLOW_PROTOCOL": "https:http:ssh",
        "GIT_ASKPASS": "",
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_SSH_COMMAND": _ssh_command(repository),
        "USERNAME": repository.username,
        "PASSWORD": repository.password,
    }


def _ssh_command(repository: Repository) -> str:
    words = ["ssh", "-oBatchMode=yes", "-oStrictHostKeyChecking=yes"]
    words += ["-oConnectTimeout=30", "-oServerAliveInterval=10"]
    if repository.ssh_key_file:
        words += ["-oIdentitiesOnly=yes", "-i", repository.ssh_key_file]
    if repository.known_hosts_file:
        words.append(f'-oUserKnownHostsFile="{repository.known_hosts_file}"')
    return shlex.join(words)
