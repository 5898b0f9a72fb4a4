"""Tokens and policies."""

from benchmarks import scenes
from benchmarks.wide.jobs import Job, World, after_write, reads
from benchmarks.wide.site import Site

#: The scene makes a policy for each of its applications.
_POLICIES = len(scenes.TOKENS)


def _token(site: Site) -> dict[str, object]:
    policies = [{"Name": f"app{at}"} for at in site.sample(range(_POLICIES), 2)]
    return {"Description": site.text(20), "Policies": policies}


def _fill(site: Site) -> None:
    created = site.put_all([("/v1/acl/token", _token(site)) for _ in range(site.size)])
    site.rows = [f"/v1/acl/token/{token['AccessorID']}" for token in created]


def _change(site: Site, count: int) -> None:
    for path in site.sample(site.rows, count):
        site.put(path, _token(site))


def _rewrite(site: Site) -> None:
    site.put_all([(path, _token(site)) for path in site.rows])


def _add_policy(site: Site, rules: int) -> None:
    names = (site.text(12) for _ in range(rules))
    text = "\n".join(f'key_prefix "{name}/" {{ policy = "read" }}' for name in names)
    site.put("/v1/acl/policy", {"Name": f"added{next(site.turns)}", "Rules": text})


_JOBS = [
    *reads("tokens", lambda it: it.get("/v1/acl/tokens", it.size), _change, _rewrite),
    after_write("policies", "HTTP", lambda it: it.get("/v1/acl/policies", _POLICIES), _add_policy),
    Job("write_policy", "HTTP", lambda it: _add_policy(it, it.size // 10)),
    after_write("list", "command", lambda it: it.command("acl", "token", "list"), _change),
]

WORLDS = [World("acl", "tokens", 300, _fill, _JOBS, scenes.acl_server)]
