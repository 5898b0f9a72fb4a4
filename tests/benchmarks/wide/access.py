"""Tokens and policies."""

from benchmarks import scenes
from benchmarks.wide.site import Job, Site, World

#: The scene makes a policy for each of its applications.
_POLICIES = len(scenes.TOKENS)


def _token(site: Site) -> None:
    policies = [{"Name": f"app{at}"} for at in site.rng.sample(range(_POLICIES), 2)]
    site.put("/v1/acl/token", {"Description": site.text(20), "Policies": policies})


def _policy(site: Site) -> None:
    """Write a policy with a rule for every tenth token."""
    names = (site.text(12) for _ in range(site.size // 10))
    rules = "\n".join(f'key_prefix "{name}/" {{ policy = "read" }}' for name in names)
    site.put("/v1/acl/policy", {"Name": f"large{next(site.turns)}", "Rules": rules})


def _fill(site: Site) -> None:
    for _ in range(site.size):
        _token(site)


_JOBS = [
    Job("tokens", "HTTP", lambda it: it.get("/v1/acl/tokens", it.size), _token),
    Job("policies", "HTTP", lambda it: it.get("/v1/acl/policies", _POLICIES), _token),
    Job("write_policy", "HTTP", _policy),
    Job("list", "command", lambda it: it.command("acl", "token", "list"), _token),
]

WORLDS = [World("acl", "tokens", 300, _fill, _JOBS, scenes.acl_server)]
