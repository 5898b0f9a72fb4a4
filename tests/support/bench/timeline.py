"""The rows that show what the timeline costs: the same writes with and without it.

The other side is not the peer, but the registry with a feature level that has no history.
"""

from __future__ import annotations

import json
from dataclasses import replace

from registry.state.level import HISTORY_LEVEL
from support.bench import scenes
from support.bench.agents import MASTER
from support.bench.programs import Program
from support.bench.results import Figures
from support.bench.rows import Scene, kv
from support.bench.rows.row import Row
from support.bench.sides import Side

#: The least number of rounds. A difference of a few percent needs more than other rows.
ROUNDS_MIN = 5

#: Odd, so that each check gets the two statuses in turn.
_INSTANCES = 1001


def without_timeline(program: Program) -> Program:
    return replace(program, config={"feature_level_max": HISTORY_LEVEL - 1})


def _registration(number: str, status: str, *, has_service: bool = True) -> str:
    """The template of a request for the instance whose number is the expression `number`."""
    instance = f"web-<<{number}>>"
    check = {
        "CheckID": instance,
        "ServiceID": instance,
        "Status": status,
        "Output": "HTTP GET: 200",
    }
    body = {"Node": f"host<<{number}%500>>", "Address": "10.0.0.1", "Check": check}
    service = {"ID": instance, "Service": f"web<<{number}%250>>", "Port": 8080}
    return json.dumps(body | ({"Service": service} if has_service else {"SkipNodeUpdate": True}))


def _checked(row: Row, kind: str) -> Row:
    """Fail the row unless exactly the side with the timeline has entries of this kind."""

    def measure(side: Side) -> Figures:
        figures = row.measure(side)
        entries = side.front.get(f"/v1/timeline?kind={kind}&since=1m&limit=1")["Entries"]
        if bool(entries) == bool(side.fleet.program.config):
            raise RuntimeError(f"{len(entries)} entries with {side.fleet.program.config}")
        return figures

    return replace(row, measure=measure)


def _register(side: Side) -> Figures:
    first = side.prepared["next instance"] = side.prepared.get("next instance", 0) + 1_000_000
    body = _registration(f"i+{first}", "passing")
    return side.load(method="PUT", path="/v1/catalog/register", body=body, tokens=[MASTER])


def _store_instances(side: Side) -> None:
    side.prepare(path="/v1/catalog/register", body=_registration("i", "warning"), count=_INSTANCES)


def _change_status(side: Side) -> Figures:
    # A round has whole pairs of passes, so that the next one begins with a change too.
    return side.load(
        method="PUT",
        path="/v1/catalog/register",
        body=_registration(f"i%{_INSTANCES}", "<<i%2|l>>", has_service=False),
        list=["passing", "critical"],
        count=2 * _INSTANCES,
        tokens=[MASTER],
    )


SCENE = Scene(
    "What the timeline costs, on one server with 200 tokens",
    scenes.acl_server,
    {
        "timeline_put": _checked(kv.put(132, 20_000), "key"),
        "timeline_status": _checked(Row(_change_status, _store_instances), "check"),
        "timeline_register": _checked(Row(_register), "service"),
    },
)
