"""A template with an upstream for each service. Beside Consul, it needs `consul-template`."""

from benchmarks.agents import poll
from benchmarks.wide.jobs import Job, World
from benchmarks.wide.site import Site

_INSTANCES = 3

_OURS = """{% for each in services(tag="http") %}
upstream {{ each.name }} {
{% for instance in service(each.name) %}
    server {{ instance.address }}:{{ instance.port }};
{% endfor %}
}
{% endfor %}
"""
_THEIRS = """{{ range services }}{{ if .Tags | contains "http" -}}
upstream {{ .Name }} {
{{ range service .Name }}    server {{ .Address }}:{{ .Port }};
{{ end }}}
{{ end }}{{ end }}"""


def _instance(service: int, node: int, port: int) -> object:
    fields = {"ID": f"s{service}", "Service": f"s{service}", "Port": port, "Tags": ["http"]}
    return {"Service": {"Verb": "set", "Node": f"host{node}", "Service": fields}}


def _fill(site: Site) -> None:
    """Register the services, and keep the command that renders them in `site.rows`."""
    nodes = [{"Node": f"host{at}", "Address": f"10.1.0.{at + 1}"} for at in range(_INSTANCES)]
    site.transact({"Node": {"Verb": "set", "Node": node}} for node in nodes)
    site.transact(_instance(at, node, 80) for at in range(site.size) for node in range(_INSTANCES))
    program = site.side.fleet.program
    is_ours = program.version().startswith("registry")
    (site.directory / "template").write_text(_OURS if is_ours else _THEIRS)
    if is_ours:
        site.rows = [*program.command, "template", "template:upstreams"]
    else:  # it waits for a burst to end as we do by default
        site.rows = ["consul-template", "-wait=250ms:1s", "-template=template:upstreams"]


def _render_once(site: Site) -> None:
    site.run([*site.rows[:-1], "-once", site.rows[-1]])


def _fill_and_follow(site: Site) -> None:
    _fill(site)
    site.start(site.rows)
    _wait_for(site, f"upstream s{site.size - 1} ")


def _wait_for(site: Site, text: str) -> None:
    poll("the file", lambda: site.follower_wrote("upstreams", text), pause_s=0.005)


def _change(site: Site) -> None:
    port = 10_000 + next(site.turns)
    site.transact([_instance(site.rng.randrange(site.size), 0, port)])
    _wait_for(site, f":{port};")


_CHANGE = Job("change", "command", _change, is_timed=True)
_ONCE = Job("render", "command", _render_once, is_timed=True)

WORLDS = [
    World("templates", "services", 100, _fill_and_follow, [_CHANGE]),
    World("templates_once", "services", 100, _fill, [_ONCE]),
]
