"""Fills a cluster with objects whose names are random, so that a name in an answer is evidence.

A *site* is one object of each kind. Templates refer to its names as `<key>`, `<node>` and so on.
Each name ends in twelve random hex digits, its *canary*.
"""

import json
import re
import uuid
from collections.abc import Sequence
from hashlib import sha256
from random import Random
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from registry.testing.process import wait_until
from support.access.guarded import GuardedThread
from support.leaks.cluster import GOSSIP_KEY, new_key

Site = dict[str, str]

_NODE = "node:<node>:read"
_SERVICE = "service:<service>:read"
_DEFAULTS = "key:config/<app>/default/a:read"
_SESSION = "session:<node>:read"
_QUERY = "query:<query>:read"

#: Name -> the permissions that show it. An object that a token may read names the objects it refers
#: to.
SHOWN_BY = {
    **dict.fromkeys(("key", "value"), "key:<key>:read"),
    **dict.fromkeys(("setting", "override", "file"), _DEFAULTS),
    **dict.fromkeys(("app", "message"), f"{_DEFAULTS} | key:approvals/<app>:write"),
    "password": "key:config/<app>/profile/prod/password:read-secret",
    **dict.fromkeys(("node", "node_check"), f"{_NODE} | {_SESSION}"),
    **dict.fromkeys(("node_id", "node_meta"), _NODE),
    "service": f"{_SERVICE} | {_QUERY} | query:<token_query>:read"
    " | service:<proxy>:read | service:<gateway>:read | key:config/<app>/:read",
    "token_query": "query:<token_query>:read",
    "tag": _SERVICE,
    **dict.fromkeys(("instance", "check", "output"), f"{_SERVICE} {_NODE}"),
    "proxy": "service:<proxy>:read",
    "gateway": "service:<gateway>:read",
    **dict.fromkeys(("local", "local_id", "local_check"), "service:<local>:read"),
    "session": f"{_SESSION} | key:<key>:read",
    "session_name": _SESSION,
    **dict.fromkeys(("query", "query_id"), _QUERY),
    **dict.fromkeys(("event", "payload"), "event:<event>:read"),
    **dict.fromkeys(("policy", "policy_id", "role", "role_id", "method", "rule"), "acl::read"),
    **dict.fromkeys(("accessor", "description", "legacy_accessor"), "acl::read"),
    **dict.fromkeys(("token", "legacy"), "acl::write"),
}
#: The names that no log may contain.
SECRETS = ("password", "token", "legacy", "value")
_UUIDS = (
    *("node_id", "session", "query_id", "policy_id", "role_id", "rule"),
    *("accessor", "legacy_accessor", "token", "legacy"),
)

_SIGNER = ec.generate_private_key(ec.SECP256R1())
_PUBLIC = _SIGNER.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
_CONSTANTS = {
    "jwt": jwt.encode(
        {"sub": "a", "nbf": 1, "iat": 1, "exp": 1 << 32}, jwt.Key.load(_SIGNER, "ES256")
    ),
    "gossip_key": GOSSIP_KEY,
    "other_key": new_key(),
}

METHOD = {
    "Name": "<method>",
    "Type": "jwt",
    "Config": {"JWTValidationPubKeys": [_PUBLIC.decode()], "JWTSupportedAlgs": ["ES256"]},
}
RULE = {"AuthMethod": "<method>", "BindType": "role", "BindName": "<role>"}
QUERY = {"Name": "<query>", "Service": {"Service": "<service>"}}
SESSION = {"Name": "<session_name>", "Node": "<node>", "NodeChecks": ["<node_check>"]}
LOCAL = {"Name": "<local>", "ID": "<local_id>", "Check": {"CheckID": "<local_check>", "TTL": "9h"}}
COORDINATE = {"Node": "<node>", "Coord": {"Vec": [0.1] * 8, "Error": 1.5, "Height": 0.01}}
DEFAULTS = {"Kind": "service-defaults", "Name": "<service>"}
FILES = {
    "<app>/default.yaml": "a: <setting>",
    "<app>/notes.txt": "<file>",
    "registry.yaml": "rollout: {steps: [all], services: [<service>]}",
}
OVERRIDE = {"Application": "<app>", "Name": "b", "Value": "<override>"}
PASSWORD = {
    **OVERRIDE,
    "Profile": "prod",
    "Name": "password",
    "Value": "<password>",
    "Secret": True,
}
RELEASE = {
    "Files": FILES,
    "Repository": "<app>",
    "Message": "<message>",
    "Now": True,
    "Commit": "c0ffee",
}
_FIRST = {**RELEASE, "Files": {**FILES, "<app>/default.yaml": "a: 0", "<app>/notes.txt": ""}}
_TRIAL = {
    "Set": [{**OVERRIDE, "Name": "c", "Value": "<setting>"}],
}
ROLLBACK = {"Rollback": {"Application": "<app>"}}
REPORT = {"Instance": "<instance>", "Node": "<node>"}
ON_NODE = {"Node": "<node>", "SkipNodeUpdate": True}

_REGISTRATION = {
    "Node": "<node>",
    "ID": "<node_id>",
    "Address": "192.0.2.1",
    "NodeMeta": {"m": "<node_meta>"},
    "Service": {"Service": "<service>", "ID": "<instance>", "Tags": ["<tag>"]},
    "Checks": [
        {"Name": "<node_check>", "Status": "warning"},
        {"Name": "<check>", "Status": "warning", "ServiceID": "<instance>", "Output": "<output>"},
    ],
}
_PROXY = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "<service>"}}
_GATEWAY = {"Kind": "ingress-gateway", "Service": "<gateway>", "Port": 2}
_LISTENERS = [{"Port": 3, "Protocol": "tcp", "Services": [{"Name": "<service>"}]}]
_TOKEN = {"AccessorID": "<accessor>", "SecretID": "<token>", "Description": "<description>"}

#: Request, body, and the name that takes the `ID` of the answer.
_PLANTING: tuple[tuple[str, Any, str], ...] = (
    ("PUT /v1/catalog/register", _REGISTRATION, ""),
    ("PUT /v1/weights", {"Service": "<service>", "Node": "<node>", "Weight": 2}, ""),
    ("PUT /v1/drains", {"Service": "<service>", "Node": "<node>", "ServiceID": "absent"}, ""),
    ("PUT /v1/catalog/register", {**ON_NODE, "Service": {"Service": "<proxy>", **_PROXY}}, ""),
    ("PUT /v1/catalog/register", {**ON_NODE, "Service": _GATEWAY}, ""),
    (
        "PUT /v1/config",
        {"Kind": "ingress-gateway", "Name": "<gateway>", "Listeners": _LISTENERS},
        "",
    ),
    ("PUT /v1/config", DEFAULTS, ""),
    ("PUT /v1/coordinate/update", COORDINATE, ""),
    ("PUT /v1/session/create", SESSION, "session"),
    ("PUT /v1/kv/<key>?acquire=<session>", "<value>", ""),
    ("PUT /v1/event/fire/<event>", "<payload>", ""),
    ("PUT /v1/acl/policy", {"Name": "<policy>"}, "policy_id"),
    ("PUT /v1/acl/role", {"Name": "<role>"}, "role_id"),
    ("PUT /v1/acl/token", _TOKEN, ""),
    ("PUT /v1/acl/create", {"ID": "<legacy>", "Type": "client", "Rules": 'operator = "read"'}, ""),
    ("PUT /v1/acl/auth-method", METHOD, ""),
    ("PUT /v1/acl/binding-rule", RULE, "rule"),
    ("POST /v1/query", QUERY, "query_id"),
    ("POST /v1/query", {**QUERY, "Name": "<token_query>", "Token": "<token>"}, ""),
)


def new_site(random: Random, prefix: str) -> Site:
    """Names for a site that does not exist yet. All except ids begin with `prefix`."""
    names = {kind: prefix + random.randbytes(6).hex() for kind in SHOWN_BY}
    ids = {kind: str(uuid.UUID(bytes=random.randbytes(16))) for kind in _UUIDS}
    upper = {kind.upper(): names[kind].upper() for kind in ("node", "service")}
    return {
        **names,
        **ids,
        **_CONSTANTS,
        **upper,
        "prefix": prefix,
        "digest": sha256(fill(FILES["<app>/default.yaml"], names).encode()).hexdigest(),
        "release": "999",
        "trial": "998",
    }


def fill(template: Any, site: Site) -> str:
    """A text, or other data as JSON, with the names of the site."""
    text = template if isinstance(template, str) else json.dumps(template)
    return re.sub(r"<(\w+)>", lambda found: site[found[1]], text)


def plant(site: Site, agents: Sequence[GuardedThread]) -> Site:
    """Create the objects of a site. Ids that the servers choose replace those in `site`."""
    agents[0].ok("PUT /v1/catalog/register", body=fill({**_REGISTRATION, "Checks": []}, site))
    _plant_releases(site, agents[0])
    for line, body, name in _PLANTING:
        answer = agents[0].ok(fill(line, site), body=fill(body, site))
        if name:
            site[name] = answer["ID"]
    legacy = agents[0].ok("GET /v1/acl/token/self", site["legacy"])
    site["legacy_accessor"] = legacy["AccessorID"]
    for agent in agents:
        agent.ok("PUT /v1/agent/service/register", body=fill(LOCAL, site))
    return site


def _plant_releases(site: Site, agent: GuardedThread) -> None:
    """`<trial>` was rolled back after its first step, and `<release>` has the present files."""

    def release(body: dict[str, Any]) -> str:
        return str(agent.ok("PUT /v1/release/apply", body=fill(body, site))["Number"])

    release(_FIRST)
    agent.ok(fill("PUT /v1/appconfig/<app>/running", site), body=fill(REPORT, site))
    site["trial"] = release(_TRIAL)
    rollout = fill("GET /v1/release/rollout/<app>", site)
    wait_until(lambda: agent.ok(rollout)["Taken"], "the first step")
    release(ROLLBACK)
    release({"Set": [OVERRIDE, PASSWORD], "Now": True, "Force": True})
    site["release"] = release(RELEASE)
