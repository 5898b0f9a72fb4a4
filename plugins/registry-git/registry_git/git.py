"""Asks a git host for the head of a branch, and turns that commit into the files of a release.

Each commit gets a new shallow clone. So no state can be left over from a crash or a force-push.

The content of a repository is not trusted. The clone is bare, and the files are read as blobs. So
no name or link of a commit reaches the file system, and `.gitattributes` has no effect. Sizes are
checked before a blob is read. git runs without the host's configuration, and fetches no submodule.
"""

import asyncio
import errno
import os
import shlex
import shutil
import signal
import tempfile
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO
from urllib.parse import urlsplit

from msgspec.structs import replace

from registry.errors import FilesError
from registry.plugin_api import BranchHead, ReleaseFiles, TreePath

from .commit_tree import CommitTree
from .settings import Repository

#: The limit for the download of a commit.
COMMIT_BYTES_MAX = 256 << 20
#: The limit for git's output. It is enough to list about 100,000 files.
OUTPUT_BYTES_MAX = 12 << 20
#: The limit for git's output of file contents: 64 MiB, and a header for each file.
BLOBS_BYTES_MAX = 65 << 20
TIMEOUT_S = 120.0
#: How many commits before a new head are looked at, so that a pipeline can wait for them too.
EARLIER_MAX = 100

#: The longest message and author that a release stores.
_MESSAGE_MAX, _AUTHOR_MAX = 1024, 256
_ERROR_MAX = 500

#: git cannot limit the size of a download, but the shell can limit each file that git writes.
#: The first argument is that limit, in blocks. A signal ends git there, without a core dump.
_LIMITED_GIT = 'ulimit -c 0; ulimit -f "$1"; shift; exec git "$@"'
#: A clone would not say that the signal ended its helper. Without the signal, it names the cause.
_LIMITED_CLONE = f'trap "" XFSZ; {_LIMITED_GIT}'
_BLOCK_BYTES = 512
#: Passes the password in the environment, because other users can read a process's arguments.
_CREDENTIAL_HELPER = '!f() { printf "username=%s\\npassword=%s\\n" "$USERNAME" "$PASSWORD"; }; f'

_PROXIES = ("http_proxy", "https_proxy", "all_proxy", "no_proxy")
#: The agent's variables that git and ssh get. Any other may hold a secret, or configure git.
_INHERITED = (
    *("PATH", "HOME", "TMPDIR", "LD_LIBRARY_PATH"),
    *("SSH_AUTH_SOCK", "SSL_CERT_FILE", "SSL_CERT_DIR"),
    *_PROXIES,
    *map(str.upper, _PROXIES),
)


class GitError(Exception):
    """A commit cannot be fetched or read. The text has no credentials."""


class BadCommit(GitError):
    """A commit was downloaded, but its files cannot be read."""

    def __init__(self, head: BranchHead) -> None:
        super().__init__(head.refusal)
        self.head = head


async def head_of(repository: Repository) -> str:
    """The id of the newest commit of the branch. Raises `GitError` and `OSError`."""
    ref = f"refs/heads/{repository.branch}"
    listed = await _git(repository, Path("/"), "ls-remote", "--", repository.url, ref)
    for line in listed.decode(errors="replace").splitlines():
        commit, _, name = line.partition("\t")
        if name == ref:
            return commit
    raise GitError(f"there is no branch {repository.branch}")


async def fetch(
    repository: Repository, parent: Path, previous: str = ""
) -> tuple[BranchHead, ReleaseFiles]:
    """Read the newest commit, by a clone below `parent`. Raises `GitError` and `OSError`.

    `previous` is the id of the head that was fetched before.
    """
    clone = Path(await asyncio.to_thread(tempfile.mkdtemp, dir=parent))
    try:
        options = ["--quiet", "--depth=1", "--no-tags", "--bare", "--template="]
        options.append(f"--branch={repository.branch}")
        options += ["--", repository.url, "."]
        await _git(repository, clone, "clone", *options, bytes_max=COMMIT_BYTES_MAX)
        # A bare repository would read the commit's .mailmap.
        about = await _git(
            repository, clone, "log", "-1", "--no-mailmap", "--format=%H%n%an <%ae>%n%s"
        )
        commit, author, subject = about.decode(errors="replace").split("\n", 2)
        head = BranchHead(
            repository=repository.release_name, commit=commit, author=author[:_AUTHOR_MAX]
        )
        with suppress(GitError):  # a history that is too large must not hold up the release
            head = await _with_earlier(repository, clone, head, previous)
        try:
            files, unreadable = await _read(repository, clone)
        except (FilesError, GitError) as error:
            raise BadCommit(replace(head, refusal=str(error))) from error
    finally:
        await asyncio.to_thread(shutil.rmtree, clone, ignore_errors=True)
    return head, ReleaseFiles(
        repository=repository.release_name,
        files=files,
        unreadable=unreadable,
        message=subject.strip()[:_MESSAGE_MAX],
        commit=commit,
        commit_author=head.author,
    )


async def _with_earlier(
    repository: Repository, clone: Path, head: BranchHead, previous: str
) -> BranchHead:
    """Add the commits between `previous` and the head. If there are none, nothing is downloaded."""
    run = partial(_git, repository, clone)
    headers = (await run("cat-file", "commit", "HEAD")).partition(b"\n\n")[0].splitlines()
    parents = {each for each in headers if each.startswith(b"parent ")}
    if head.commit == previous or parents <= {f"parent {previous}".encode()}:
        return head
    options = ["--quiet", "--no-tags", "--no-auto-gc", f"--deepen={EARLIER_MAX}"]
    ref = f"refs/heads/{repository.branch}"
    await run("fetch", *options, "--", repository.url, ref, bytes_max=COMMIT_BYTES_MAX)
    span = [head.commit, f"^{previous}"] if previous else [head.commit]
    listed = await run("rev-list", "--ignore-missing", f"--max-count={EARLIER_MAX + 1}", *span)
    earlier = listed.decode().split()[1:]
    request = "".join(
        f"{it}:{'/'.join(repository.folder.parts)}\n" for it in (head.commit, *earlier)
    )
    own, *trees = (await run("cat-file", "--batch-check", stdin=request.encode())).splitlines()
    alike = [commit for commit, tree in zip(earlier, trees, strict=True) if tree == own]
    return replace(head, alike=alike, skipped=sorted(set(earlier).difference(alike)))


async def _read(repository: Repository, clone: Path) -> tuple[dict[str, bytes], dict[str, str]]:
    """Return `files` and `unreadable` for the repository's folder. Raises `FilesError` too."""
    run = partial(_git, repository, clone)
    folder = f"HEAD:{'/'.join(repository.folder.parts)}"
    if await run("cat-file", "--batch-check=%(objecttype)", stdin=folder.encode()) != b"tree\n":
        raise GitError(f"the commit has no directory {repository.path}")
    listing = await run("ls-tree", "-r", "-t", "-l", "-z", folder)
    tree = await asyncio.to_thread(CommitTree, repository.folder, listing)

    async def load(locations: Collection[TreePath], bytes_max: int) -> None:
        if locations:
            request = await asyncio.to_thread(tree.request_for, locations)
            batch = await run("cat-file", "--batch", stdin=request, bytes_max=bytes_max)
            await asyncio.to_thread(tree.add_blobs, batch)

    await load(tree.links, OUTPUT_BYTES_MAX)
    await asyncio.to_thread(tree.scan)
    tree.validate_count()
    await asyncio.to_thread(tree.validate_size)
    await load(tree.files.values(), BLOBS_BYTES_MAX)
    return await asyncio.to_thread(tree.read_all)


async def _git(
    repository: Repository,
    directory: Path,
    *arguments: str,
    stdin: bytes = b"",
    bytes_max: int = OUTPUT_BYTES_MAX,
) -> bytes:
    """Return the output of a git command. A timeout or a cancellation kills git, and its ssh.

    `bytes_max` limits the output, and each file that git writes.
    """
    script = _LIMITED_CLONE if arguments[0] == "clone" else _LIMITED_GIT
    # With `safe.bareRepository=explicit`, the default of Git 3, git does not find a bare clone.
    place = {} if arguments[0] in ("clone", "ls-remote") else {"GIT_DIR": "."}
    with (
        tempfile.TemporaryFile() as given,
        tempfile.TemporaryFile() as output,
        tempfile.TemporaryFile() as errors,
    ):
        await asyncio.to_thread(given.write, stdin)
        given.seek(0)
        process = await asyncio.create_subprocess_exec(
            *("sh", "-c", script, "git", str(bytes_max // _BLOCK_BYTES), *arguments),
            cwd=directory,
            env=_environment(repository) | place,
            stdin=given,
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
            return await asyncio.to_thread(_content_of, output)
        printed = await asyncio.to_thread(_content_of, errors, OUTPUT_BYTES_MAX)
    said = printed.decode(errors="replace")
    if process.returncode == -signal.SIGXFSZ or os.strerror(errno.EFBIG) in said:
        limit = f"{bytes_max >> 20} MiB"
        raise GitError(f"git {arguments[0]} wrote over {limit}: the repository is too large")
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


def _content_of(file: IO[bytes], bytes_max: int = -1) -> bytes:
    file.seek(0)
    return file.read(bytes_max)


def _environment(repository: Repository) -> dict[str, str]:
    config = {"http.lowSpeedLimit": "1", "http.lowSpeedTime": "30", "fetch.unpackLimit": "1"}
    if repository.ca_file:
        config["http.sslCAInfo"] = repository.ca_file
    if repository.password:
        # Limit the password to this host, so that a redirect cannot send it elsewhere.
        url = urlsplit(repository.url)
        config[f"credential.{url.scheme}://{url.netloc}.helper"] = _CREDENTIAL_HELPER
    environment = {name: os.environ[name] for name in _INHERITED if name in os.environ}
    for number, (key, value) in enumerate(config.items()):
        environment |= {f"GIT_CONFIG_KEY_{number}": key, f"GIT_CONFIG_VALUE_{number}": value}
    return environment | {
        "GIT_CONFIG_COUNT": str(len(config)),
        "GIT_CONFIG_GLOBAL": os.devnull,
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_ALLOC_LIMIT": str(COMMIT_BYTES_MAX),  # the memory for one object
        # This also applies to redirects, which must not leave TLS.
        "GIT_ALLOW_PROTOCOL": "https:http" if repository.url.startswith("http:") else "https:ssh",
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
