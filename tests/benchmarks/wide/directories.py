"""Services and watches in the agent's configuration directory."""

import json
from dataclasses import replace

from benchmarks import scenes
from benchmarks.agents import Fleet, poll
from benchmarks.sides import Side
from benchmarks.wide.jobs import Action, Job, World
from benchmarks.wide.site import JUDGED, Site

_PLUGIN = """
from pathlib import Path
from registry.hooks import WatchHandler, hookimpl

def create(path, watch):
    return lambda index, data: Path(path).touch() and None

@hookimpl
def registry_watch_handlers():
    return [WatchHandler(key="touch", settings=str, create=create)]
"""


def _with_directory(fleet: Fleet) -> Side:
    directory = fleet.bench.new_directory()
    arguments = [f"-config-dir={directory}"]
    if fleet.program.version().startswith("registry"):
        (plugins := fleet.bench.new_directory()).joinpath("touch.py").write_text(_PLUGIN)
        arguments.append(f"-plugin-dir={plugins}")
    fleet.program = replace(fleet.program, arguments=tuple(arguments))
    side = scenes.one_server(fleet)
    (side.front.directory / "config.d").symlink_to(directory)
    return side


def _service(site: Site, name: str) -> dict[str, object]:
    service = {"name": name, "port": site.rng.randint(1024, 60_000), "tags": [site.text(8)]}
    return service | {"meta": {"team": site.text(8)}, "check": {"ttl": "1h", "status": "passing"}}


def _write(site: Site, name: str, content: object) -> None:
    (site.directory / f"{name}.json").write_text(json.dumps(content, indent=2))


def _registered(site: Site) -> int:
    return len(site.side.front.get("/v1/catalog/services")) - 1


def _fill(site: Site) -> None:
    for at in range(site.size):
        _write(site, f"config.d/s{at}", {"service": _service(site, f"s{at}")})
    for name, size in ("all", site.size), ("some", site.size // 10 + 1):
        _write(site, name, {"services": [_service(site, f"{name}{at}") for at in range(size)]})
    site.put("/v1/agent/reload")
    poll("the services", lambda: _registered(site) == site.size, 300, 0.5)


def _edit(site: Site) -> None:
    """Consul needs a reload. The registry notices the file."""
    name = f"s{site.rng.randrange(site.size)}"
    tags = [site.text(8)]
    _write(site, f"config.d/{name}", {"service": _service(site, name) | {"tags": tags}})
    if not site.side.fleet.program.arguments[-1].startswith("-plugin-dir"):
        site.put("/v1/agent/reload")

    def is_edited() -> bool:
        return bool(json.loads(site.get_bytes(f"/v1/agent/service/{name}"))["Tags"] == tags)

    poll("the edit", is_edited, pause_s=0.1)


def _services(verb: str) -> Action:
    return lambda site: site.command("services", verb, "some.json")


def _validate(path: str) -> Action:
    return lambda site: site.command("validate", "config.json", path)


def _write_application(site: Site) -> None:
    (folder := site.directory / "applications/web").mkdir(parents=True, exist_ok=True)
    (folder / "default.yaml").write_text("db: {host: localhost, pool: 5}\n")
    (folder / "prod.yaml").write_text("db: {host: db.example.com}\n")
    (folder / "schema.json").write_text('{"required": ["db"]}')


def _check(site: Site) -> None:
    site.command("release", "check", "applications")


_JOBS = [
    Job("edit_one", "directory", _edit),
    Job("reload", "command", lambda it: it.command("reload")),
    Job("status", "command", lambda it: it.command("status", statuses=JUDGED), has_peer=False),
    Job("validate", "command", _validate("config.d/")),
    Job("validate_one_file", "command", _validate("all.json")),
    # `check` of a small directory should cost no more than `validate` of a small file.
    Job("validate_small", "command", _validate("config.d/s0.json")),
    Job("check_small", "command", _check, prepare=_write_application, has_peer=False),
    Job("local_services", "HTTP", lambda it: it.get("/v1/agent/services", it.size)),
    Job("local_checks", "HTTP", lambda it: it.get("/v1/agent/checks", it.size)),
    Job("deregister_a_tenth", "command", _services("deregister"), prepare=_services("register")),
    Job("register_a_tenth", "command", _services("register")),
]


def _watch(site: Site, name: str) -> dict[str, str]:
    return {"type": "keyprefix", "prefix": f"{name}/", "touch": str(site.directory / name)}


def _wait_for_call(site: Site, name: str) -> None:
    poll(f"the watch {name}", (mark := site.directory / name).exists, 120, 0.02)
    mark.unlink()


def _fill_watches(site: Site) -> None:
    _write(site, "config.d/all", {"watches": [_watch(site, f"w{at}") for at in range(site.size)]})
    site.put("/v1/agent/reload")
    for at in range(site.size):
        _wait_for_call(site, f"w{at}")


def _add_watch(site: Site) -> None:
    name = f"added{next(site.turns)}"
    _write(site, f"config.d/{name}", {"watches": [_watch(site, name)]})
    _wait_for_call(site, name)


def _trigger(site: Site) -> None:
    site.put("/v1/kv/w0/key", site.text(20).encode())
    _wait_for_call(site, "w0")


_WATCHES = [
    Job("add_one", "plugin", _add_watch, has_peer=False),
    Job("trigger_one", "plugin", _trigger, has_peer=False),
]

WORLDS = [
    World("files", "services", 200, _fill, _JOBS, _with_directory),
    World("watches", "watches", 100, _fill_watches, _WATCHES, _with_directory),
]
