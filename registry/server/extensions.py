"""What a built-in feature receives of a server, and what it can add to it."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec

from registry.plugins.features import FeatureHook

if TYPE_CHECKING:  # features import this module before the agent opens its ports
    from registry.calls.base import CallHandlers
    from registry.hooks import SelfCheck
    from registry.server.acl.observer import PermissionsObserver
    from registry.server.acl.secondary import SecondaryAcl
    from registry.server.consensus import ClusterConsensus
    from registry.server.host import ReplicatedState, ServerPlugins
    from registry.server.leader import Task
    from registry.server.peers.members import Members
    from registry.server.peers.peers import Peers
    from registry.server.secrets.keeper import SecretKeeper
    from registry.server.settings import ServerSettings
    from registry.server.writes.steps import WriteStep
    from registry.values.telemetry.recorder import Recorder


class ServerParts(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a server that a feature may use. Only `authorize` checks a token."""

    settings: ServerSettings
    state: ReplicatedState
    consensus: ClusterConsensus
    members: Members
    peers: Peers
    recorder: Recorder
    #: Returns the reason for `TwoLeaders` during a split brain, or "". Leader tasks then pause.
    other_leader: Callable[[], str]
    #: Returns what plugins contribute now. A reload may change it.
    plugins: Callable[[], ServerPlugins]
    #: The step that checks a write's token. Run it again after a long wait, in case of a
    #: revocation.
    authorize: WriteStep
    #: Records which permissions tokens use. None if that is turned off.
    observer: PermissionsObserver | None
    #: Encrypts and decrypts secrets. None if the server keeps no secrets.
    secrets: SecretKeeper | None
    #: Access control's link to the primary datacenter. None in the primary itself, and while access
    #: control is off.
    secondary: SecondaryAcl | None


class ServerExtension(msgspec.Struct, frozen=True, kw_only=True):
    """What one feature adds to one server."""

    #: Handlers of the feature's RPC calls. They run after the caller's token was checked.
    calls: CallHandlers = msgspec.field(default_factory=dict)
    #: Write steps that may refuse a client's write. They run after the token check and the
    #: validators.
    guards: Sequence[WriteStep] = ()
    #: Write steps that fill in a command after all guards have accepted it.
    preparations: Sequence[WriteStep] = ()
    #: Tasks that run while this server leads. A task that raises is called again.
    leader_tasks: Sequence[Task] = ()
    #: Leader tasks without which dead instances would stay listed. If such a task raises, the
    #: leader also steps down.
    essential_tasks: Sequence[Task] = ()
    #: Self-checks that need what the feature keeps on this server.
    self_checks: Sequence[SelfCheck] = ()


#: Called once on each server, before it runs.
server_hook: FeatureHook[[ServerParts], ServerExtension] = FeatureHook("registry_server")

Extender = Callable[[ServerParts], Sequence[ServerExtension]]
