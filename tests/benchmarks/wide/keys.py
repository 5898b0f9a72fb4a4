"""Keys, sessions and snapshots."""

import base64
import json

from benchmarks import scenes
from benchmarks.agents import poll
from benchmarks.wide.site import Job, Site, World


def _encoded(site: Site) -> str:
    return base64.b64encode(site.text(site.rng.randint(20, 200)).encode()).decode()


def _set(site: Site, keys: list[str]) -> None:
    site.transact({"KV": {"Verb": "set", "Key": key, "Value": _encoded(site)}} for key in keys)


def _fill(site: Site) -> None:
    _set(site, [f"app/{at % 50}/{site.text(12)}" for at in range(site.size)])
    exported = [{"key": f"in/{at}", "value": _encoded(site)} for at in range(site.size // 10)]
    (site.directory / "export.json").write_text(json.dumps(exported))


def _write(site: Site) -> None:
    site.put("/v1/kv/app/0/changing", site.text(100).encode())


def _doomed(site: Site) -> None:
    _set(site, [f"doomed/{at}" for at in range(site.size // 10)])


def _delete(site: Site) -> None:
    site.side.front.send("DELETE", "/v1/kv/doomed/?recurse", None)


_READS = [
    Job("tree", "HTTP", lambda it: it.get("/v1/kv/app/?recurse", it.size), _write),
    Job("names", "HTTP", lambda it: it.get("/v1/kv/app/?keys", it.size), _write),
    Job("folders", "HTTP", lambda it: it.get("/v1/kv/app/?keys&separator=/"), _write),
    Job("transaction", "HTTP", lambda it: _set(it, [f"txn/{at}" for at in range(60)])),
]
_JOBS = [
    Job("delete_tree", "HTTP", _delete, _doomed),
    Job("snapshot", "HTTP", lambda it: it.side.front.get_bytes("/v1/snapshot"), _write),
    Job("get", "command", lambda it: it.command("kv", "get", "-recurse", "app/"), _write),
    Job("export", "command", lambda it: it.command("kv", "export", "app/"), _write),
    Job("import_a_tenth", "command", lambda it: it.command("kv", "import", "@export.json")),
    Job("timeline", "command", lambda it: it.command("timeline"), _write, has_peer=False),
]


def _session(site: Site) -> str:
    return str(site.put("/v1/session/create", {"Name": site.text(12), "TTL": "1h"})["ID"])


def _fill_sessions(site: Site) -> None:
    poll("the agent's node", lambda: _session(site))
    for _ in range(site.size):
        _session(site)


def _lock(site: Site) -> None:
    site.put(f"/v1/kv/lock/{next(site.turns)}?acquire={(session := _session(site))}")
    site.put(f"/v1/session/destroy/{session}")


_SESSIONS = [
    Job("list", "HTTP", lambda it: it.get("/v1/session/list", it.size), _lock),
    Job("of_node", "HTTP", lambda it: it.get("/v1/session/node/s1", it.size), _lock),
]

WORLDS = [
    World("keys", "keys", 1000, _fill, _READS + _JOBS),
    World("secure_keys", "keys", 1000, _fill, _READS, scenes.cluster),
    World("sessions", "sessions", 200, _fill_sessions, _SESSIONS),
]
