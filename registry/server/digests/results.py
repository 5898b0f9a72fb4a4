"""What digests prove about each server, and how servers merge what they know. Pure functions.

A server is *equal* if each of its tables matches a majority of all servers. A majority of the
answering servers is not enough, because a minority may share the same fault. A server that could
not be compared keeps its earlier finding.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Final, Literal

import msgspec

from registry.raft.quorum import majority

#: The digest of each table that has rows.
Digests = Mapping[str, bytes]

#: Reasons why a server was not compared. Each completes a sentence that starts with the server's
#: name.
TOO_FEW: Final = "has too few servers to compare with"
ALONE: Final = "is the only server"
NOT_YET: Final = "has not taken part in a comparison yet"


class Comparison(msgspec.Struct, frozen=True, order=True):
    """Identifies one comparison. Instances sort in the order in which they ran."""

    #: The sort key: `index`, or higher if a recovery has made the log's indexes go back.
    number: int = 0
    id: str = ""
    #: The log index at which the states were compared; 0 if there was no comparison.
    index: int = 0
    #: When the comparison began, by the leader's wall clock.
    at_ms: int = 0


class ServerResult(msgspec.Struct, frozen=True):
    """The result of a server's last comparison. If `tables` is empty, the server was equal."""

    comparison: Comparison
    #: The tables in which the server's state differed.
    tables: tuple[str, ...] = ()
    #: False if no majority agreed against this server, so that its state may be the correct one.
    has_majority: bool = True


class ComparisonResults(msgspec.Struct, frozen=True):
    """What a server knows of all comparisons. The keys are the ids of servers."""

    last: Comparison = Comparison()
    #: Server id -> why the last comparison could not check that server.
    reasons: dict[str, str] = {}
    servers: dict[str, ServerResult] = {}


class ServerStatus(msgspec.Struct, frozen=True):
    """One server in a report. A difference stays until a comparison finds the server equal."""

    id: str
    name: str
    status: Literal["equal", "different", "not-compared"]
    #: Why the last comparison proves nothing about the server, or "".
    reason: str
    finding: ServerResult


def judge(
    known: ComparisonResults, comparison: Comparison, answers: Mapping[str, Digests | str]
) -> ComparisonResults:
    """Add a comparison to `known`. `answers` maps each server to its digests or an error text."""
    reasons = {server: each for server, each in answers.items() if isinstance(each, str)}
    digests = {server: each for server, each in answers.items() if not isinstance(each, str)}
    needed = majority(len(answers))
    outvoted: dict[str, list[str]] = {server: [] for server in digests}
    disputed = []
    for table in sorted({table for each in digests.values() for table in each}):
        votes = Counter(each.get(table) for each in digests.values())
        ((usual, count),) = votes.most_common(1)
        if count >= needed:
            for server, each in digests.items():
                if each.get(table) != usual:
                    outvoted[server].append(table)
        elif len(votes) > 1:
            disputed.append(table)
    found = {server: each for server, each in known.servers.items() if server in answers}
    for server, tables in outvoted.items():
        before = found.get(server)
        if tables:
            found[server] = ServerResult(comparison, tuple(sorted(tables + disputed)))
        elif disputed:
            was_outvoted = before is not None and bool(before.tables) and before.has_majority
            if not was_outvoted:  # keep an earlier finding that a majority supported
                found[server] = ServerResult(comparison, tuple(disputed), has_majority=False)
        elif len(digests) >= needed:
            found[server] = ServerResult(comparison)
        else:
            reasons[server] = TOO_FEW
    return ComparisonResults(comparison, reasons, found)


def merge(
    ours: ComparisonResults, theirs: ComparisonResults, server_ids: Collection[str]
) -> ComparisonResults:
    """Merge two sets of findings, keeping the newer comparison and each server's newer finding."""
    later = max(ours, theirs, key=lambda each: each.last)
    servers = {}
    for server in server_ids:
        if found := [each.servers[server] for each in (ours, theirs) if server in each.servers]:
            servers[server] = max(found, key=lambda each: each.comparison)
    return ComparisonResults(later.last, later.reasons, servers)


def verdicts(known: ComparisonResults, names: Mapping[str, str]) -> list[ServerStatus]:
    """Return each server's comparison status, sorted by name. `names` maps server ids to names."""
    nothing = ServerResult(Comparison())
    if len(names) == 1:
        return [ServerStatus(*each, "not-compared", ALONE, nothing) for each in names.items()]
    found = []
    for server, name in sorted(names.items(), key=lambda each: each[1]):
        finding = known.servers.get(server, nothing)
        reason = known.reasons.get(server, "")
        if finding.tables:
            found.append(ServerStatus(server, name, "different", reason, finding))
        elif finding is not nothing and finding.comparison == known.last:
            found.append(ServerStatus(server, name, "equal", "", finding))
        else:
            found.append(ServerStatus(server, name, "not-compared", reason or NOT_YET, finding))
    return found
