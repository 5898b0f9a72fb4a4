"""Keys, sessions and snapshots."""

import base64
import json
from collections.abc import Iterable

from benchmarks import scenes
from benchmarks.agents import poll
from benchmarks.wide.jobs import Job, World, after_write, reads, watched
from benchmarks.wide.site import Site

_TREE = "/v1/kv/app/?recurse"


def _encoded(site: Site) -> str:
    return base64.b64encode(site.text(site.rng.randint(20, 200)).encode()).decode()


def _set(site: Site, keys: Iterable[str]) -> None:
    site.transact({"KV": {"Verb": "set", "Key": key, "Value": _encoded(site)}} for key in keys)


def _new_key(site: Site) -> str:
    return f"app/{site.rng.randrange(50)}/{site.text(12)}"


def _replace_tree(site: Site) -> None:
    site.connection().send("DELETE", _TREE)
    site.rows = [_new_key(site) for _ in range(site.size)]
    _set(site, site.rows)


def _fill(site: Site) -> None:
    _replace_tree(site)
    exported = [{"key": f"in/{at}", "value": _encoded(site)} for at in range(site.size // 10)]
    (site.directory / "export.json").write_text(json.dumps(exported))


def _change(site: Site, count: int) -> None:
    _set(site, site.sample(site.rows, count))


def _doomed(site: Site) -> None:
    _set(site, [f"doomed/{at}" for at in range(site.size // 10)])


def _delete(site: Site) -> None:
    site.connection().send("DELETE", "/v1/kv/doomed/?recurse")


def _command(name: str, *words: str) -> Job:
    return after_write(name, "command", lambda it: it.command(*words), _change)


_READS = [
    watched("tree", _TREE, _change),
    *reads("tree", lambda it: it.get(_TREE, it.size), _change, _replace_tree),
    *reads("names", lambda it: it.get("/v1/kv/app/?keys", it.size), _change, _replace_tree),
    *reads("folders", lambda it: it.get("/v1/kv/app/?keys&separator=/"), _change, _replace_tree),
    Job("transaction", "HTTP", lambda it: _set(it, [f"txn/{at}" for at in range(60)])),
]
_JOBS = [
    Job("delete_tree", "HTTP", _delete, prepare=_doomed),
    after_write("snapshot", "HTTP", lambda it: it.get_bytes("/v1/snapshot"), _change),
    _command("get", "kv", "get", "-recurse", "app/"),
    _command("export", "kv", "export", "app/"),
    Job("import_a_tenth", "command", lambda it: it.command("kv", "import", "@export.json")),
    _command("timeline", "timeline")._replace(has_peer=False),
]


def _session(site: Site) -> tuple[str, object]:
    return "/v1/session/create", {"Name": site.text(12), "TTL": "1h"}


def _replace_sessions(site: Site) -> None:
    site.put_all([(f"/v1/session/destroy/{session}", b"") for session in site.rows])
    site.rows = [it["ID"] for it in site.put_all([_session(site) for _ in range(site.size)])]


def _fill_sessions(site: Site) -> None:
    poll("the agent's node", lambda: site.side.front.put("/v1/session/create", {}))
    _replace_sessions(site)


def _change_sessions(site: Site, count: int) -> None:
    """Destroy and create sessions in turns. A new session has a random place in the list."""
    for _ in range(count):
        if len(site.rows) > site.size:
            site.put(f"/v1/session/destroy/{site.rows.pop(site.rng.randrange(site.size))}")
        else:
            site.rows.append(site.put(*_session(site))["ID"])


def _sessions(name: str, path: str) -> list[Job]:
    return reads(name, lambda it: it.get(path, it.size), _change_sessions, _replace_sessions)


_SESSIONS = [*_sessions("list", "/v1/session/list"), *_sessions("of_node", "/v1/session/node/s1")]

WORLDS = [
    World("keys", "keys", 1000, _fill, _READS + _JOBS),
    World("secure_keys", "keys", 1000, _fill, _READS, scenes.cluster),
    World("sessions", "sessions", 200, _fill_sessions, _SESSIONS),
]
