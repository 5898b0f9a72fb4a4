"""What a server needs of the agent that runs it, and what the agent can add to it."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from registry.calls.base import Call
from registry.calls.credentials import KeysCall
from registry.errors import NotLeader, RegistryError, StorageError
from registry.hooks import ChangeSink, ExternalLog, KvValidator, LeaderTask, LoginType, RolloutJudge
from registry.raft.messages import Configuration
from registry.rpc.other_protocols import ForeignProtocol
from registry.server.acl.observer import PermissionsObserver
from registry.server.change_feed import RowView
from registry.server.datacenters import DatacenterClients, WanPool
from registry.server.peers.members import MemberPool
from registry.state.base import ReadOptions, Refused, WriteCommand
from registry.state.machine import StateMachine
from registry.values.encryption.gossip_keys import PoolKeys
from registry.values.telemetry.recorder import Recorder

#: Applies the rate limits, and raises `RateLimited`. The arguments are a request, its consistency
#: mode and whether this server leads.
RequestLimit = Callable[[object, str, bool], None]


class Gossip(MemberPool, Protocol):
    """The gossip pools of a server. Report changes of members to `Server.member_changed`."""

    def wan(self) -> WanPool | None:
        """The pool of the servers of all datacenters; None while this server is not in it."""

    def is_answered(self) -> bool:
        """Whether any agent of this datacenter has answered a probe in the last seconds."""

    def silence(self, is_silent: bool) -> None:
        """Stop sending and answering gossip, so that this server seems to be down; or resume."""

    def fire(self, name: str, payload: bytes) -> None:
        """Broadcast a user event from another datacenter to the agents of this datacenter."""

    def announce_leader(self) -> None:
        """Tell all agents that this server has become the leader."""

    async def change_keys(self, call: KeysCall) -> list[PoolKeys]:
        """Perform an operation on the gossip encryption keys, in all pools of this server."""


class ServerPlugins(msgspec.Struct, frozen=True, kw_only=True):
    """What plugins contribute to a server. A reload replaces it: `Server.use_plugins`."""

    sinks: Sequence[ChangeSink] = ()
    validators: Sequence[KvValidator] = ()
    login_types: Sequence[LoginType] = ()
    leader_tasks: Sequence[LeaderTask] = ()
    judges: Sequence[RolloutJudge] = ()
    #: Protocols that plugins serve on the server port: a factory for each first byte of a
    #: connection.
    protocols: Mapping[int, Callable[[], ForeignProtocol]] = msgspec.field(default_factory=dict)


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """The agent as its server sees it."""

    gossip: Gossip
    plugins: ServerPlugins
    recorder: Recorder
    limit: RequestLimit
    #: Converts a record to the form in which change sinks receive it.
    show_record: RowView
    #: Opens an external log. The arguments are the engine's name and the log's name.
    open_log: Callable[[str, str], Awaitable[ExternalLog]]
    #: Returns the log engines that have settings, except the engine chosen by `log_engine`.
    other_engines: Callable[[], Sequence[str]]
    #: Called with each new Raft configuration.
    on_configuration: Callable[[Configuration], None]
    #: Called with the cause when consensus or the store has failed: the process must end.
    on_failure: Callable[[Exception], None]
    #: Set once this node's check results in the catalog are current, not from before a reboot.
    has_own_checks: asyncio.Event
    #: Set once a blank server with `-bootstrap` has tried its join addresses.
    has_tried_joins: asyncio.Event
    #: Returns the current token for replication from the primary datacenter.
    replication_token: Callable[[], str]
    #: Records which permissions tokens use. None if that is turned off.
    observer: PermissionsObserver | None


class ReplicatedState(msgspec.Struct, frozen=True):
    """The state of one server, for call handlers and leader tasks. No token is checked."""

    machine: StateMachine
    #: Waits until `machine` may answer a read with these options. Raises `NotLeader`, `NoLeader`.
    read_barrier: Callable[[ReadOptions], Awaitable[object]]
    #: Returns the result of a command once it is applied. Raises `NotLeader`.
    propose: WriteCommand
    #: Sends requests to other datacenters. Their servers do check tokens.
    datacenters: DatacenterClients
    #: For a leader task, the term of its leadership; otherwise 0.
    term: int = 0


async def try_write(proposal: Awaitable[object], logger: logging.Logger, action: str) -> bool:
    """Await a leader task's proposal, and return whether it was applied.

    Raises `NotLeader` and `StorageError`, which end the task. Logs any other `RegistryError`.
    """
    try:
        return not isinstance(await proposal, Refused)
    except NotLeader, StorageError:
        raise
    except RegistryError as error:
        logger.warning("could not %s: error=%s", action, error)
        return False


#: The function that answers each type of call, after the caller's token was checked.
CallTable = Mapping[type[Call[Any]], Callable[[ReplicatedState, Any], Awaitable[Any]]]
