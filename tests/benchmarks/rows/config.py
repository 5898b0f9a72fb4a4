"""The config server: many clients follow the configuration of their application."""

import base64
import json
import uuid
from typing import Final

from benchmarks import data
from benchmarks.agents import MASTER, poll
from benchmarks.generator import Job
from benchmarks.results import Figures
from benchmarks.rows.row import Row
from benchmarks.sides import Side

_TOKEN: Final = "5eed0000-0000-4000-8000-000000000002"
_RULES: Final = 'key_prefix "config/" { policy = "read" }\nservice "web" { policy = "write" }'

#: The load generator replaces REV by a new text.
_SETTINGS: Final = {f"setting{n}": f"value {n} of the web shop" for n in range(49)} | {"rev": "REV"}


def release(clients: int) -> Row:
    """One value of 50 changes. Consul has no releases: its clients watch the keys of a prefix."""

    def measure(side: Side) -> Figures:
        return side.load(
            mode="follow",
            watchers=clients,
            tokens=[_TOKEN],
            writeaddr=side.back.address,
            writetoken=MASTER,
            expect="setting",
            times=len(_SETTINGS) - 1,
            drain=30,
            **(_releases() if _has_releases(side) else _keys()),
        )

    def prepare(side: Side) -> None:
        side.back.put("/v1/acl/policy", {"Name": "web", "Rules": _RULES})
        side.back.put("/v1/acl/token", {"SecretID": _TOKEN, "Policies": [{"Name": "web"}]})
        if _has_releases(side):
            _register(side, clients)
        first = _releases() if _has_releases(side) else _keys()
        content = first["body"].replace("REV", "none").encode()
        poll("the first configuration", lambda: side.back.put(first["writepath"], content))

    return Row(measure, prepare)


def values(count: int) -> Row:
    """A release changes all values of an application, and a client reads them."""

    def measure(side: Side) -> Figures:
        mark = uuid.uuid4().hex[:12]
        settings = {f"setting{n}": f"{mark} is value {n}" for n in range(count)}
        if _has_releases(side):
            write = "/v1/release/apply"
            read = "/v1/appconfig/large"
            shown = mark
            bodies = [_release_body("large", settings)]
        else:
            write, read, shown = "/v1/txn", "/v1/kv/config/large/?recurse", _encoded(mark)
            sets = _sets("large", {name: _encoded(text) for name, text in settings.items()})
            bodies = [json.dumps(sets[at : at + 64]) for at in range(0, count, 64)]

        def write_and_read() -> None:
            for body in bodies:
                side.back.put(write, body.encode())
            if side.front.get_bytes(read).count(shown.encode()) != count:
                raise RuntimeError("not the whole new configuration")

        return side.timed(write_and_read)

    return Row(measure, measure)


def _release_body(app: str, settings: dict[str, str]) -> str:
    text = "".join(f"{name}: {value}\n" for name, value in settings.items())
    return json.dumps({"Files": {f"{app}/default.yaml": text}, "Now": True})


def _has_releases(side: Side) -> bool:
    return side.fleet.program.version().startswith("registry")


def _register(side: Side, count: int) -> None:
    """Only an instance in the catalog can report."""
    body = data.template({"ID": "i-<<i>>", "Name": "web", "Port": "#<<i+10000>>#"})
    side.prepare(addr=side.front.address, path="/v1/agent/service/register", body=body, count=count)
    path = "/v1/catalog/service/web"
    poll("the instances", lambda: len(side.back.get(path)) == count, 300, pause_s=2)


def _releases() -> Job:
    return {
        "path": "/v1/appconfig/web?instance=i-<<i>>&report=false",
        "report": "/v1/appconfig/web/running",
        "writepath": "/v1/release/apply",
        "body": _release_body("web", _SETTINGS),
    }


def _encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _sets(app: str, encoded: dict[str, str]) -> list[object]:
    return [
        {"KV": {"Verb": "set", "Key": f"config/{app}/default/{name}", "Value": value}}
        for name, value in encoded.items()
    ]


def _keys() -> Job:
    encoded = {name: _encoded(text) for name, text in _SETTINGS.items()}
    operations = _sets("web", encoded | {"rev": "REV"})
    return {
        "path": "/v1/kv/config/web/?recurse",
        "writepath": "/v1/txn",
        "body": json.dumps(operations),
    }
