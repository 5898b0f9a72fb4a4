"""The config server, which Consul lacks. Each world makes another part of a repository large."""

from dataclasses import replace

from benchmarks import scenes
from benchmarks.agents import Fleet, poll
from benchmarks.sides import Side
from benchmarks.wide.jobs import ONE_WRITE, Action, Job, World
from benchmarks.wide.site import Site


def _values(site: Site, count: int) -> str:
    sections = (
        f"s{at // 10}:\n" * (not at % 10) + f"  v{at}: x{site.text(12)}\n" for at in range(count)
    )
    return "".join(sections)


def _write(site: Site, path: str, text: str) -> None:
    (file := site.directory / "repository" / path).parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def _apply(site: Site) -> None:
    site.command("release", "apply", "repository", "-m", "Change")


def _edit(site: Site) -> None:
    _write(site, "web/p0.yaml", f"turn: {next(site.turns)}\n")


def _set(site: Site) -> None:
    change = {"Application": "web", "Profile": "p0", "Name": "s0.v0", "Value": f"x{site.text(8)}"}
    site.put("/v1/release/apply", {"Set": [change], "Message": "Set"})


def _repository(values: int = 100) -> Action:
    def fill(site: Site) -> None:
        _write(site, "web/default.yaml", _values(site, values or site.size))
        _edit(site)
        _apply(site)

    return fill


def _fill_overrides(site: Site) -> None:
    _repository(1000)(site)
    names = (f"s{at // 10}.v{at}" for at in range(1, site.size + 1))
    changes = [{"Application": "web", "Name": name, "Value": "other"} for name in names]
    site.put("/v1/release/apply", {"Set": changes, "Message": "Set"})


def _fill_profiles(site: Site) -> None:
    for at in range(1, site.size):
        _write(site, f"web/p{at}.yaml", f"own: x{site.text(12)}\n")
    _repository()(site)


def _write_applications(site: Site) -> None:
    for at in range(1, site.size):
        for name in "default", "prod":
            _write(site, f"app{at}/{name}.yaml", _values(site, 5))


def _fill_applications(site: Site) -> None:
    _write_applications(site)
    _repository()(site)


def _with_release_dir(fleet: Fleet) -> Side:
    directory = fleet.bench.new_directory()
    fleet.program = replace(fleet.program, arguments=("-dev", f"-release-dir={directory}"))
    side = scenes.one_server(fleet)
    (side.front.directory / "repository").symlink_to(directory)
    return side


def _serve_edit(site: Site, limit_s: float = 1) -> None:
    """Save a file, and fail unless its value is served in time."""
    turn = next(site.turns)
    _write(site, "web/default.yaml", f"turn: {turn}\n")

    def is_served() -> bool:
        return site.side.front.get("/v1/appconfig/web")["turn"] == turn

    poll("the edit", is_served, limit_s, 0.05)


def _fill_release_dir(site: Site) -> None:
    _write_applications(site)
    for _ in range(2):  # the second edit follows all reads of the new folders
        _serve_edit(site, 120)


def _after_set(name: str, interface: str, read: Action) -> Job:
    return Job(name, interface, read, _set, kind=ONE_WRITE, has_peer=False)


def _fetch(form: str) -> Job:
    path = f"/v1/appconfig/web?profile=p0&format={form}"
    return _after_set(form, "HTTP", lambda it: it.get_bytes(path))


def _render(site: Site) -> None:
    site.command("appconfig", "render", "-dir=repository", "-profile=p0", "web")


_CONFIG = """
from registry_agent_client import SyncRegistry
with SyncRegistry() as registry:
    assert registry.config("web", profile="p0").value["s0"]
"""

_CHANGES = [
    Job("apply", "command", _apply, prepare=_edit, has_peer=False),
    Job("set", "HTTP", _set, has_peer=False),
]
_FETCHES = [
    *map(_fetch, ("json", "yaml", "env")),
    _after_set("config", "Python", lambda it: it.run(it.python(_CONFIG))),
    Job("render_dir", "command", _render, has_peer=False),
]
_CHECK = Job(
    "check", "command", lambda it: it.command("release", "check", "repository"), has_peer=False
)
_EDIT = Job("edit_one", "directory", _serve_edit, has_peer=False)
_LIST = _after_set("list", "HTTP", lambda it: it.get("/v1/release/applications", it.size))

WORLDS = [
    World("values", "values", 1000, _repository(0), _CHANGES + _FETCHES),
    World("overrides", "overrides", 20, _fill_overrides, _CHANGES),
    World("profiles", "profiles", 20, _fill_profiles, _CHANGES),
    World("applications", "applications", 100, _fill_applications, [*_CHANGES, _LIST, _CHECK]),
    World("release_dir", "applications", 100, _fill_release_dir, [_EDIT], _with_release_dir),
]
