"""A fixed example catalog of an online shop, with keys, sessions and events.

Tests and screenshots of the web UI need realistic content:

    shop.fill(agent.client)
"""

import json

from registry.client import Client, key_path

NODES = [
    f"{zone}-{kind}-{number:02}"
    for zone in ("fra", "ams")
    for kind in ("app", "db")
    for number in range(1, 5)
]

#: The services of each team.
TEAMS = {
    "shop": "cart catalog checkout inventory orders pricing reviews search shipping storefront tax",
    "core": "api-gateway auth geo identity media notifications profile users webhooks redis",
    "data": "billing invoices ledger payments recommendations reporting statistics postgres",
}
SERVICES = {name: team for team, names in TEAMS.items() for name in names.split()}

TAGS = ("http", "v2", "canary", "internal", "grpc", "primary", "eu")

#: Output of the checks, by status.
OUTPUTS = {
    "passing": 'HTTP GET http://10.20.0.10:8080/health: 200 OK Output: {"status":"up","db":"ok"}',
    "warning": "redis_memory: 87 % of maxmemory used\nevicted_keys=12903",
    "critical": 'Get "http://10.20.0.12:8080/health": dial tcp 10.20.0.12:8080: connection refused',
}

SETTINGS = {
    "timeout_ms": 2500,
    "retries": 3,
    "features": {"dark_mode": True, "beta": False},
    "hosts": ["a.example", "b.example"],
}

#: Keys in addition to those of each service.
KEYS = {
    "config/_shared/default/smtp/host": b"smtp.example.net",
    "feature-flags/new-checkout": b"true",
    "feature-flags/free-shipping": b"false",
    "maintenance/banner.toml": b'title = "Maintenance"\n\n[window]\nminutes = 45\n',
    "certs/root.der": bytes(range(256)),
}

#: Sessions by job; each holds the lock of its job.
SESSIONS = {"orders": "orders leader", "billing": "billing leader", "report": "nightly report"}


def fill(client: Client) -> None:
    """Create all content through the HTTP API."""
    for number, node in enumerate(NODES):
        client.put("/v1/catalog/register", json_body=_node(number, node))
    for number, service in enumerate(SERVICES):
        for copy in range(1 + (number * 5 + 3) % 6):
            client.put("/v1/catalog/register", json_body=_instance(number, service, copy))
    for key, value in {**_settings(), **KEYS}.items():
        client.kv_put(key, value)
    for job, name in SESSIONS.items():
        wanted = {"Name": name, "TTL": "86400s", "Behavior": "release"}
        session = client.put("/v1/session/create", json_body=wanted).json()["ID"]
        path = "/v1/kv/" + key_path("locks", job, "leader")
        client.put(path, {"acquire": session}, body=f"worker of {job}".encode())
    for name in ("deploy", "cache-flush", "deploy"):
        client.put(f"/v1/event/fire/{name}", body=b"v2.14")


def _node(number: int, name: str) -> dict[str, object]:
    disk = {
        "Node": name,
        "CheckID": "disk",
        "Name": "Disk space",
        "Status": "warning" if number == 5 else "passing",
        "Output": f"/var/lib {40 + number * 3} % used",
    }
    return {
        "Node": name,
        "Address": f"10.20.{number // 4}.{10 + number}",
        "NodeMeta": {"zone": name[:3], "rack": f"r{number % 3 + 1}"},
        "Checks": [disk],
    }


def release(client: Client) -> None:
    """Release the configuration of two of its applications."""
    files = {
        "_shared/default.yaml": "smtp: {host: smtp.example.net}",
        "api-gateway/default.yaml": "timeout_ms: 5000",
        "cart/default.yaml": "db: {host: localhost, pool: 5}",
        "cart/prod.yaml": "db: {pool: 20}",
    }
    body = {"Files": files, "Message": "First release", "Now": True}
    client.put("/v1/release/apply", json_body=body)


def _instance(number: int, service: str, copy: int) -> dict[str, object]:
    """Return an instance: the first ones of `payments` and `search` fail, those of `redis` warn."""
    name = f"{service}-{copy + 1}"
    status = "passing"
    if service == "redis":
        status = "warning"
    elif service in ("payments", "search") and copy == 0:
        status = "critical"
    check = {
        "CheckID": f"service:{name}",
        "Name": f"{service} health",
        "ServiceID": name,
        "Status": status,
        "Output": OUTPUTS[status],
        "Notes": "asks the instance itself",
    }
    return {
        "Node": NODES[(number * 3 + copy) % len(NODES)],
        "SkipNodeUpdate": True,
        "Service": {
            "ID": name,
            "Service": service,
            "Address": f"10.20.1.{number + copy}",
            "Port": 8000 + number,
            "Tags": [tag for at, tag in enumerate(TAGS) if (number + at) % 4 == copy % 2],
            "Meta": {"version": f"2.{number}.{copy}", "team": SERVICES[service]},
        },
        "Checks": [check],
    }


def _settings() -> dict[str, bytes]:
    """Return plain keys with settings of some services. They are no releases."""
    found = {}
    for number, service in enumerate(list(SERVICES)[:14]):
        settings = {**SETTINGS, "timeout_ms": 1500 + 100 * number}
        found[f"config/{service}/default/log/level"] = b"info"
        found[f"config/{service}/default/http/port"] = str(8000 + number).encode()
        found[f"config/{service}/default/settings.json"] = json.dumps(settings, indent=2).encode()
        found[f"config/{service}/prod/settings.yaml"] = b"timeout_ms: 1500\nretries: 5\n"
    return found
