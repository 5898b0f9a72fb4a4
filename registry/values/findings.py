"""The results of the registry's self-checks, which `registry.agent.self_checks` runs."""

from typing import Literal, get_args

import msgspec

#: How urgent a `Finding` is.
Severity = Literal["critical", "warning", "unknown", "note"]

#: All severities, the worst first.
SEVERITIES: tuple[Severity, ...] = get_args(Severity)

#: Names of the self-checks for "a server answers" and "it can use its log engine".
SERVERS, LOG_ENGINE = "servers", "log-engine"
#: The check of the finding that stands for those which a token may not read.
HIDDEN_CHECK = "hidden"

#: Names of the self-checks for "a server could restart" and "it could reconnect over TLS".
RESTART, TLS = "restart", "tls"

#: The remedy for an agent that would fail to restart with its present files.
FIX_FILES = (
    "Keep it running, and fix that. For the reason, run `registry validate PATH...` on its host, "
    "as the agent's user, with its configuration files and directories."
)

#: The name of the note about an open upgrade.
UPGRADE = "upgrade"


class Finding(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """One problem and its remedy, in whole sentences and without secrets.

    It tells what a check has just tried or observed, and never what may have happened earlier.
    The remedy advises no step that loses data, such as a restore: the check cannot know the cost.

    It is "critical" if something fails now, a "warning" if a person must act before it does, and
    "unknown" if the check could not tell. A "note" is a fact that may be intended. It is printed by
    `registry status`, but changes no exit status and fires no alert. `node` and `service` are what
    the finding is about, if anything. The agent sets `check`.

    A token needs `operator:read` to see it, unless it `is_public`. It also needs read access to
    the service, and to the node; `operator:read` is enough for the node of a server.
    """

    severity: Severity
    text: str
    remedy: str
    node: str = ""
    service: str = ""
    check: str = ""
    is_public: bool = False
