"""The rows that show what a log engine costs: the same writes on three servers, beside Raft."""

from dataclasses import replace

from benchmarks import scenes
from benchmarks.agents import Fleet
from benchmarks.programs import MissingProgram, Program
from benchmarks.rows import Scene, kv
from benchmarks.sides import Side
from support.log_engines.engines import missing, running_engine

TITLE = "Writes on PostgreSQL and etcd, beside Raft"

_WRITES = {
    "put": kv.put(132, 20_000),
    "put_paced": kv.put(132, 20_000, rate=50),
    "put_32kb": kv.put(32_000, 1000, conns=8),
    "put_256kb": kv.put(256_000, 200, conns=8),
}


def on_engine(program: Program, name: str) -> Program:
    """Raises MissingProgram if this engine cannot run here."""
    if reason := missing(name):
        raise MissingProgram(reason)
    return replace(program, config={"log_engine": name})


def start(fleet: Fleet) -> Side:
    """Start three servers, and the log engine that their settings name."""
    name = str(fleet.program.config.get("log_engine", "raft"))
    if name != "raft":
        engine = fleet.others.enter_context(running_engine(name))
        fleet.program = replace(fleet.program, arguments=engine.arguments)
        fleet.databases[name] = engine.server.pid()
    side = scenes.three_servers(fleet)
    if (found := side.back.get("/v1/operator/log")["Engine"]) != name:
        raise RuntimeError(f"the log is on {found}, not on {name}")
    return side


SCENES = {
    name: Scene(TITLE, start, {f"on_{name}_{kind}": row for kind, row in _WRITES.items()})
    for name in ("postgres", "etcd")
}
