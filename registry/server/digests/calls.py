"""The RPC calls with which operators and servers compare the servers' states."""

from typing import Final

import msgspec

from registry.calls.base import Call, LeaderCall
from registry.server.digests.results import Comparison, ComparisonResults, ServerStatus
from registry.state.acl.declarations import needs

#: How long a call waits for long work before it answers with the progress.
WAIT_S: Final = 2.0


class Progress(msgspec.Struct, frozen=True):
    """A comparison that has not ended. `rows` is how many its slowest server has read."""

    id: str
    rows: int


class ComparisonReport(msgspec.Struct, frozen=True):
    last: Comparison
    servers: list[ServerStatus]
    running: Progress | None = None


class ReportCall(Call[ComparisonReport], frozen=True, array_like=True):
    """Asks a server for the results of past comparisons. It does not start a comparison."""

    method = "comparison"
    authorize = needs("operator", "read")
    ignores_token = True  # without a leader, the token is then checked against the local state
    takes_s = WAIT_S


class CompareCall(LeaderCall[ComparisonReport], frozen=True, array_like=True):
    """Starts a comparison or joins the running one. With `id`, it polls for that comparison.

    The answer has `running` if the comparison does not end within `WAIT_S`.
    """

    method = "compare"
    authorize = needs("operator", "write")
    takes_s = WAIT_S

    id: str = ""


class DigestAnswer(msgspec.Struct, frozen=True):
    """A server's digests, or its progress in computing them.

    `rows` is None until the server applies the comparison's mark. `tables` is None until it is
    done.
    """

    rows: int | None = None
    tables: dict[str, bytes] | None = None


class DigestCall(Call[DigestAnswer], frozen=True, array_like=True):
    """Asks a server for its table digests in the comparison with this id. Waits up to `WAIT_S`."""

    method = "raft.digest"
    # The same right as for a snapshot, because a digest could confirm a guessed secret.
    authorize = needs("acl", "write")

    id: str


class ResultsCall(Call[ComparisonResults], frozen=True, array_like=True):
    """Asks a server for its stored comparison results (`ComparisonResults`).

    If `source_id` is set, the server first fetches and merges the results of that server.

    The call carries no findings: without access control anybody can send it. So a server believes
    only the answers of the servers in its configuration.
    """

    method = "raft.findings"
    authorize = needs("acl", "write")

    source_id: str = ""
