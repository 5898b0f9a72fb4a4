"""The tokens that an agent uses itself: from the configuration, or set over HTTP."""

import asyncio
import hmac
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from registry.calls.syncs import TokenKind
from registry.config.values import Acl
from registry.errors import StorageError
from registry.runtime.checksummed_files import read_checksummed, write_checksummed
from registry.runtime.tasks import wait_despite_cancellation

logger = logging.getLogger("registry.agent")

KINDS: Final = (
    "default",
    "agent",
    "agent_recovery",
    "replication",
    "dns",
    "config_file_service_registration",
    "plugins",
)
#: Older names of the token kinds, still accepted in requests and in the token file.
OLD_KINDS: Final = {
    "agent_master": "agent_recovery",
    "acl_token": "default",
    "acl_agent_token": "agent",
    "acl_agent_master_token": "agent_recovery",
    "acl_replication_token": "replication",
}
FILE_NAME: Final = "acl-tokens.json"

_REMEDY = "then start the agent and set its tokens again with `registry acl set-agent-token`"


class AgentTokens:
    """The current tokens of one agent. All are "" while access control is off.

    A token that was set over HTTP replaces the configured one. With `enable_token_persistence` it
    is stored, and wins after each reload and restart. Otherwise it lasts until a restart, or until
    the configuration changes that token. Raises `StorageError` if the file is unreadable.
    """

    #: For requests without a token.
    default: str
    #: For the agent's own reads and writes. It is the default token if none is set.
    agent: str
    #: Grants access to the agent's own endpoints, even if no server is reachable.
    agent_recovery: str
    replication: str
    #: For DNS only. It is the default token if none is set.
    dns: str
    #: For services and checks from files that have no token of their own.
    config_file_service_registration: str
    #: For calls of plugins on a client agent or to other datacenters. Defaults to the agent token.
    plugins: str

    def __init__(self, acl: Acl | None = None, data_dir: Path | None = None) -> None:
        self._acl = acl = acl or Acl()
        is_stored = acl.enabled and acl.enable_token_persistence
        self._path = data_dir / FILE_NAME if data_dir and is_stored else None
        self._from_api = _read(self._path) if self._path else {}
        self._storing = asyncio.Lock()
        #: Called after each change.
        self.listeners: list[Callable[[], None]] = []
        self._update()

    def is_recovery(self, token: str) -> bool:
        """Whether this is the `agent_recovery` token."""
        given, own = (
            each.encode("utf-8", "surrogatepass") for each in (token, self.agent_recovery)
        )
        return bool(own) and hmac.compare_digest(given, own)

    def for_sync(self, own: str) -> str:
        """Return the token that syncs a service or check, whose `own` token may be ""."""
        return (own or self.default or self.agent) if self._acl.enabled else ""

    def implicit(self) -> list[str]:
        """Return the tokens used for DNS questions and for HTTP requests without a token."""
        return list(dict.fromkeys((self.dns, self.default)))

    def reported(self) -> dict[TokenKind, str]:
        """Return the tokens whose validity the leader should check, by kind. The agent token and
        the DNS token are left out if they equal the default token.
        """
        own: dict[TokenKind, str] = {"agent": self.agent, "dns": self.dns}
        found = {kind: token for kind, token in own.items() if token != self.default}
        if self.default:
            found["default"] = self.default
        return found

    def replaced_kinds(self) -> list[str]:
        """Return the kinds of token whose configured value was replaced over HTTP."""
        configured = self._acl.tokens
        given = self._from_api
        return [
            kind for kind in KINDS if given.get(kind, "") not in ("", getattr(configured, kind))
        ]

    def configure(self, acl: Acl) -> None:
        """Apply reloaded settings."""
        before = self._acl.tokens
        self._acl = acl
        if acl.tokens == before:
            return
        for kind in KINDS:
            if self._path is None and getattr(before, kind) != getattr(acl.tokens, kind):
                self._from_api.pop(kind, None)
        self._update()

    async def set(self, kind: str, token: str) -> None:
        """Replace the token of one of `KINDS`. Raises `StorageError`; then nothing has changed."""
        async with self._storing:
            if self._path is not None:
                # An empty token is not stored, so a restart returns to the configured one.
                changed = self._from_api | {kind: token}
                stored = {name: each for name, each in changed.items() if each}
                loop = asyncio.get_running_loop()
                writing = loop.run_in_executor(None, _write, self._path, stored)
                await wait_despite_cancellation(writing)
            self._from_api[kind] = token
            self._update()
        logger.info("Updated agent's ACL token: kind=%s", kind)

    def _update(self) -> None:
        for kind in KINDS:
            configured = getattr(self._acl.tokens, kind) if self._acl.enabled else ""
            token = self._from_api.get(kind, configured)
            if configured and token != configured:
                logger.warning("a token set over HTTP replaces the configured one: kind=%s", kind)
            setattr(self, kind, token)
        self.agent = self.agent or self.default
        self.dns = self.dns or self.default
        self.plugins = self.plugins or self.agent
        for listener in self.listeners:
            listener()


def parse_tokens(raw: bytes) -> dict[str, str]:
    """Return the tokens in the content of the file, by kind. Raises `ValueError`."""
    stored = msgspec.json.decode(raw, type=dict[str, str])
    return {OLD_KINDS.get(kind, kind): token for kind, token in stored.items()}


def _read(path: Path) -> dict[str, str]:
    try:
        return read_checksummed(path, parse_tokens, _REMEDY) or {}
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        remedy = f"repair it, or delete it and its .crc file, {_REMEDY}"
        raise StorageError(f"cannot read {path}: {error}; {remedy}") from error


def _write(path: Path, tokens: dict[str, str]) -> None:
    try:
        write_checksummed(path, msgspec.json.encode(tokens))
    except OSError as error:
        raise StorageError(f"cannot write {path}: {error.strerror}") from error
