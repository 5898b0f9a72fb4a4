"""Recorded conversations, adapted to a cluster.

The recordings were made on a single server that was its own leader. On a follower or a client agent
of a cluster, some of them do not apply, and some need a moment until they match. Rules decide this
from the request and the expected response of a case, never from its name; each rule has a reason.
"""

import copy
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import yaml

from conformance.departures import read_areas

Case = dict[str, object]
Step = dict[str, object]

# These paths list the servers, or the members, of the whole cluster.
WHOLE_CLUSTER = frozenset(
    {
        "/v1/agent/members",
        "/v1/catalog/service/consul",
        "/v1/coordinate/datacenters",
        "/v1/health/service/consul",
        "/v1/operator/autopilot/health",
        "/v1/operator/raft/configuration",
        "/v1/status/peers",
    }
)
# Commands with the same property.
WHOLE_CLUSTER_COMMANDS = ("operator raft list-peers", "members -wan")
# Output that appears only for servers, never for a client agent.
SERVER_ONLY = ("| server |", "raft:")
# A follower catches up within this time, which is many leader heartbeats.
CATCH_UP_S = 5


@dataclass(frozen=True, slots=True)
class Rule:
    """Excludes cases with a step that holds only where it was recorded."""

    reason: str
    excludes: Callable[[Step], bool]


def _lists_the_only_server(step: Step) -> bool:
    if command := _command(step):
        return command.startswith(WHOLE_CLUSTER_COMMANDS)
    return path_of(step) in WHOLE_CLUSTER and isinstance(_expected_body(step), list | dict)


def _tells_that_it_is_a_server(step: Step) -> bool:
    if _command(step):
        return "-wan" in _command(step) or any(word in _printed(step) for word in SERVER_ONLY)
    match _expected_body(step):
        case {"Config": {"Server": True}}:
            return path_of(step) == "/v1/agent/self"
    return False


IN_A_CLUSTER = Rule("lists the local agent as the only server", _lists_the_only_server)
ON_A_CLIENT = Rule("names the local agent a server", _tells_that_it_is_a_server)

#: Cases that must run alone but are not marked so. `en-check` gives the node a critical check,
#: which makes the service of `en-services` unhealthy.
#: `clt-lists` rightly warns of a hidden service while `clt-services` has one registered.
_DISTURBING = {"clt-lists", "en-check"}


@dataclass(frozen=True, slots=True)
class Recording:
    """The cases of one file that apply, and for each other case the reason why it does not."""

    area: str
    cases: tuple[Case, ...]
    excluded: dict[str, str]


def recordings_of(folder: Path) -> list[Recording]:
    """Return the recorded cases in `folder`, with the departures."""
    return [
        Recording(area, tuple(map(_alone_if_disturbing, cases)), {})
        for area, cases in _read(folder)
    ]


def recordings_for(folder: Path, *rules: Rule) -> list[Recording]:
    """Return the cases in `folder` adapted to a cluster, without those that a rule excludes."""
    recordings = []
    for one in recordings_of(folder):
        excluded = {str(case["name"]): why for case in one.cases if (why := _why_not(case, rules))}
        kept = tuple(
            _with_min_quorum(_with_stale_reads(case))
            for case in one.cases
            if case["name"] not in excluded
        )
        recordings.append(Recording(one.area, kept, excluded))
    return recordings


def with_early_revocation(recording: Recording) -> Recording:
    """Let a blocking health query return its empty list as soon as its token loses its rights.

    This is a departure of client agents only. There the query waits on a view, which follows the
    token's permissions at once. Consul 1.8.4 and our servers answer at the service's next change.
    """
    cases = tuple(
        {**case, "steps": [step for step in _steps(case) if "pending" not in step]}
        if case["name"] == "ec-health-block"
        else case
        for case in recording.cases
    )
    return Recording(recording.area, cases, recording.excluded)


def write(recordings: list[Recording], folder: Path, *, serial: bool | None = None) -> int:
    """Write the cases to `folder` for a replay, and return their number.

    `serial` selects the cases that must run alone (True) or the others (False).
    """
    folder.mkdir(parents=True)
    count = 0
    for recording in recordings:
        cases = [case for case in recording.cases if serial in (None, bool(case.get("serial")))]
        document = {"area": recording.area, "cases": cases}
        text = yaml.dump(document, Dumper=yaml.CSafeDumper, sort_keys=False)
        (folder / f"{recording.area}.yaml").write_text(text)
        count += len(cases)
    return count


def case_count(folder: Path, *, dev: bool = False) -> int:
    """Return the number of cases that a single server has to pass."""
    return sum(
        not (dev and case.get("unless") == "dev") for _, cases in _read(folder) for case in cases
    )


def must_run_alone(case: Case) -> bool:
    return bool(_alone_if_disturbing(case).get("serial"))


def path_of(step: Step) -> str:
    """Return the requested path of a step, or "" if the step sends no request."""
    return urlsplit(_target(step)).path


@cache
def _read(folder: Path) -> list[tuple[str, list[Case]]]:
    return [(document["area"], document["cases"]) for document in read_areas(folder)]


def _alone_if_disturbing(case: Case) -> Case:
    return {**case, "serial": True} if case["name"] in _DISTURBING else case


def _why_not(case: Case, rules: tuple[Rule, ...]) -> str:
    steps = _steps(case)
    return next((rule.reason for rule in rules if any(map(rule.excludes, steps))), "")


def _with_stale_reads(case: Case) -> Case:
    """Allow for replication lag in the stale reads of a case.

    Such a read is repeated for a short time until it matches, and its `LastContact` may be any
    integer.
    """
    if not any(map(_is_stale_read, _steps(case))):
        return case
    case = copy.deepcopy(case)
    for step in filter(_is_stale_read, _steps(case)):
        step.setdefault("eventually", CATCH_UP_S)
        body = _expected_body(step)
        if isinstance(body, dict) and "LastContact" in body:
            body["LastContact"] = "<int>"
    return case


def _with_min_quorum(case: Case) -> Case:
    """Expect the default of three servers that were started with `bootstrap_expect`."""
    case = copy.deepcopy(case)
    for step in _steps(case):
        body = _expected_body(step)
        lines = _expects(step, "stdout")
        if isinstance(body, dict) and body.get("MinQuorum") == 0:
            body["MinQuorum"] = 3
        if isinstance(lines, list) and "MinQuorum = 0" in lines:
            lines[lines.index("MinQuorum = 0")] = "MinQuorum = 3"
    return case


def _is_stale_read(step: Step) -> bool:
    asked = parse_qs(urlsplit(_target(step)).query, keep_blank_values=True)
    return bool({"stale", "max_stale"} & asked.keys()) and _expects(step, "status") == 200


def _steps(case: Case) -> list[Step]:
    steps = case["steps"]
    assert isinstance(steps, list)
    return steps


def _target(step: Step) -> str:
    return str(step.get("do", "")).partition(" ")[2]


def _command(step: Step) -> str:
    return str(step.get("cmd", ""))


def _printed(step: Step) -> str:
    lines = _expects(step, "stdout")
    return "\n".join(map(str, lines)) if isinstance(lines, list) else ""


def _expected_body(step: Step) -> object:
    return _expects(step, "json")


def _expects(step: Step, part: str) -> object:
    expected = step.get("expect")
    return expected.get(part) if isinstance(expected, dict) else None
