"""A hostile team and a caller without a token attack three servers. A quiet team notices nothing.

The quiet team has a running rollout, and keeps working during the attacks. No time is measured: a
frozen server shows as a failed request or as an election.
"""

import json
import string
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import httpx
import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.access.guarded import ACL, ROOT, rules
from support.leaks.cluster import new_key, write_keys

pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(600)]

APPLY = "PUT /v1/release/apply"
PLAN = "PUT /v1/release/plan"
NODE = "shared-host"
PASSWORD = "password-of-the-quiet"
ROLLOUT = "GET /v1/release/rollout/quiet"


class Caller(NamedTuple):
    http: httpx.Client
    server: AgentProcess
    token: str = ""

    def send(self, line: str, body: Any = None) -> httpx.Response:
        method, path = line.split(" ")
        url = f"http://{self.server.address}:{self.server.ports['http']}{path}"
        given: Any = {"content" if isinstance(body, bytes) else "json": body}
        headers = {"X-Consul-Token": self.token, "Accept": "application/json"}
        return self.http.request(method, url, headers=headers, **given)

    def expect(self, statuses: set[int], line: str, body: Any = None) -> httpx.Response:
        reply = self.send(line, body)
        assert reply.status_code in statuses, (line[:99], str(body)[:300], reply.text[:300])
        return reply

    def ok(self, line: str, body: Any = None) -> Any:
        reply = self.expect({200, 204}, line, body)
        return reply.json() if reply.content else None

    def release(self, repository: str, files: dict[str, str], **fields: Any) -> Any:
        return self.ok(APPLY, {"Files": files, "Repository": repository, **fields})

    def register(self, service: str, instance: str, status: str = "passing") -> None:
        check = {"Name": f"{service}-check", "ServiceID": instance, "Status": status}
        body = {"Node": NODE, "SkipNodeUpdate": True, "Check": check}
        self.ok(
            "PUT /v1/catalog/register", body | {"Service": {"Service": service, "ID": instance}}
        )

    def report(self, app: str, instance: str, **fields: Any) -> None:
        self.ok(f"PUT /v1/appconfig/{app}/running", {"Instance": instance, "Node": NODE, **fields})

    def at(self, server: AgentProcess) -> Caller:
        return self._replace(server=server)

    def with_rules(self, name: str, text: str) -> Caller:
        self.ok("PUT /v1/acl/policy", {"Name": name, "Rules": text})
        token = self.ok("PUT /v1/acl/token", {"Policies": [{"Name": name}]})
        return self._replace(token=token["SecretID"])

    def team(self, name: str) -> Caller:
        keys = f"{name}/:write approvals/{name}:write"
        own = f'key_prefix "config/{name}" {{ policy = "write" secrets = "read" }}\n'
        return self.with_rules(name, own + rules(key=keys, service=f"{name}:write", node=":read"))


def eureka_instance(app: str, address: str, vip: str) -> dict[str, Any]:
    names = {"instanceId": app, "app": app.upper(), "hostName": app, "ipAddr": address}
    lease = {"durationInSecs": 3600}
    return {"instance": {**names, "status": "UP", "vipAddress": vip, "leaseInfo": lease}}


# The quiet team


def settle(quiet: Caller) -> None:
    manifest = "rollout: {services: [quiet-worker], exclude: [loud-reader], timeout: 24h}"
    files = {"registry.yaml": manifest, "quiet/prod.yaml": "b: 1"}
    for number in range(3):
        quiet.ok("PUT /v1/kv/quiet/kept", number)
        quiet.release("quiet", files | {"quiet/default.yaml": f"a: {number}"})
    secret = {"Application": "quiet", "Profile": "prod", "Name": "db.pw", "Secret": True}
    quiet.ok(APPLY, {"Set": [{**secret, "Value": PASSWORD}]})
    quiet.ok("POST /eureka/apps/QUIET", eureka_instance("quiet", "192.0.2.1", "quiet"))
    # Its canary is slow to apply the release, so the rollout keeps running.
    quiet.register("quiet-worker", "canary")
    quiet.report("quiet", "canary", Release=4, Profiles=["prod"])
    quiet.release("quiet", files | {"quiet/default.yaml": "a: new"})
    wait_until(lambda: quiet.ok(ROLLOUT)["Taken"], "the canary")


def addresses(quiet: Caller) -> list[str]:
    apps = quiet.ok("GET /eureka/vips/quiet")["applications"]["application"]
    healthy = quiet.ok("GET /v1/health/service/quiet?passing")
    by_eureka = [each["ipAddr"] for app in apps for each in app["instance"]]
    return by_eureka + [each["Service"]["Address"] for each in healthy]


def belongings(quiet: Caller) -> dict[str, Any]:
    paths = (
        "kv/quiet/kept",
        "history/quiet/kept",
        "release/list?app=quiet",
        "release/info/1",
        "release/rollout/quiet",
        "appconfig/quiet?profile=prod",
        f"appconfig/quiet?profile=prod&instance=canary&node={NODE}&masked",
    )
    return {each: quiet.ok(f"GET /v1/{each}") for each in paths}


def work(quiet: Caller, number: int) -> None:
    """All of it needs the sandbox, as the attacks do."""
    quiet.release("quiet-job", {"quiet-job/default.yaml": f"n: {number}"})
    assert quiet.ok("GET /v1/appconfig/quiet-job")["n"] == number


# The attacks


def doubling_schema(depth: int = 45, keyword: str = "allOf") -> dict[str, Any]:
    steps = {f"d{at + 1}": {keyword: [{"$ref": f"#/definitions/d{at}"}] * 2} for at in range(depth)}
    inner = {
        "id": "http://example.test/inner",
        "definitions": {"d0": {"type": "object"}, **steps},
        "allOf": [{"$ref": f"#/definitions/d{depth}"}],
    }
    return {"$schema": "http://json-schema.org/draft-04/schema#", "allOf": [inner]}


def costly_directories() -> Iterator[dict[str, str]]:
    yield {"loud-a/default.yaml": "a: 1", "loud-a/schema.json": json.dumps(doubling_schema())}
    yield {"loud-b/default.toml": "a." * 7000 + "a=1"}
    values = json.dumps({"list": [0] * 25_000})
    for count in (2000, 490):  # the second is within the limit for files
        profiles = {f"loud-c/p{at}.yaml": "a: 1" for at in range(count)}
        yield {"loud-c/default.json": values} | profiles


def generated_directory(random: Random, app: str) -> dict[str, str]:
    """A file and a schema that grow in some way, at a random size, and are perhaps damaged."""
    size = random.choice((2, 5, 9, 60, 3000))
    steps = range(1, size)
    suffix, text = random.choice(
        (
            ("json", '{"a":' * size + "1" + "}" * size),
            ("yaml", "a: " + "[" * size + "]" * size),
            (
                "yaml",
                "a0: &a0 [1]\n" + "".join(f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in steps),
            ),
            ("env", "a0=x\n" + "".join(f"a{n}=${{a{n - 1}}}${{a{n - 1}}}\n" for n in steps)),
            ("properties", f"a[{'9' * size}]=1"),
            ("toml", f"a = 1e{size}\nb = {'9' * size}"),
            ("env", "a=" + "a" * size + "!"),
        )
    )
    if random.random() < 0.3:
        at = random.randrange(len(text))
        text = text[:at] + random.choice(string.punctuation + "\0\n\ufeff") + text[at + 1 :]
    schema = random.choice(
        (
            {},
            {"$ref": random.choice(("#", "file:///dev/zero"))},
            {"additionalProperties": {"pattern": random.choice(("^(a+)+$", r"^(a*)*\1$"))}},
            {"additionalProperties": {"$ref": "#"}},
            doubling_schema(min(size, 14), random.choice(("allOf", "anyOf", "oneOf"))),
        )
    )
    return {f"{app}/default.{suffix}": text, f"{app}/schema.json": json.dumps(schema)}


def plan_costly(reader: Caller) -> None:
    """Only the schema and the TOML: the others take as long when they are applied."""
    for files in islice(costly_directories(), 2):
        reader.expect({200, 400}, PLAN, {"Files": files})


def release_costly_and_generated(loud: Caller) -> None:
    random = Random(1)
    is_released = Counter[bool]()
    for files in costly_directories():
        loud.expect({200, 400}, APPLY, {"Files": files})
    for number in range(30):
        files = generated_directory(random, app := f"loud-{number}")
        reply = loud.expect({200, 400}, APPLY, {"Files": files})
        is_released[reply.is_success and not reply.json()["Stopped"]] += 1
        form = random.choice(("json", "yaml", "toml", "properties", "env"))
        loud.expect({200, 400, 404, 422}, f"GET /v1/appconfig/{app}?format={form}")
    assert min(is_released[True], is_released[False]) >= 5, is_released


def take_traffic(loud: Caller) -> None:
    for vip, status in (("loud", 204), ("quiet", 403), ("loud,QUIET", 403)):
        loud.expect({status}, "POST /eureka/apps/LOUD", eureka_instance("loud", "192.0.2.66", vip))


def search_and_plan(nobody: Caller) -> None:
    """`tests/security/test_neighbours.py` compares the work of the searches."""
    right, wrong = (nobody.ok(f"GET /v1/internal/ui/search?text={it}") for it in ("kept", "kelp"))
    assert right == wrong
    for files in costly_directories():
        nobody.expect({403}, PLAN, {"Files": files})


def steer_and_read(loud: Caller) -> None:
    for action in ("promote", "pause", "resume"):
        loud.expect({403}, f"PUT /v1/release/{action}/quiet")
    for line in ("PUT approve", "PUT purge", "GET state", "GET info", "GET diff"):
        loud.expect({404}, line.replace(" ", " /v1/release/") + "/5")
    for path in ("release/rollout", "release/status", "release/overrides", "appconfig"):
        loud.expect({403}, f"GET /v1/{path}/quiet")
    own = {"loud-x/default.yaml": "a: 1"}
    theirs = {"quiet/default.yaml": "a: loud"}
    forced = {"Repository": "loud-x", "TakeOver": True, "Now": True}
    for body in (
        {"Files": own, "Repository": "quiet", "Prune": True},
        {"Files": own, "Repository": "quiet", "Only": ["loud-x"]},
        {"Files": theirs, **forced},
        {"Files": theirs, "Only": ["quiet"], **forced},
        {"Files": {"application.yml": "a: loud"}, **forced},
        {"Files": own | {"registry.yaml": "applications: ['q*']"}, **forced},
        {"Set": [{"Application": "quiet", "Name": "a", "Value": "loud"}], "Now": True},
        {"Rollback": {"Application": "quiet"}},
        {"Remove": "quiet"},
    ):
        for line in (PLAN, APPLY):
            loud.expect({403}, line, body)
    for path in ("release/list", "release/applications", "release/repositories"):
        assert "quiet" not in loud.send(f"GET /v1/{path}").text


def roll_out_beside(loud: Caller) -> None:
    """On the canary's node: rollouts that are paused, replaced, taken back, or never approved."""

    def release(value: int, manifest: str = "", **fields: Any) -> str:
        files = {"_shared/default.yaml": f"a: {value}", "loud-web/default.yaml": "b: 1"}
        answer = loud.release("loud-web", files | {"registry.yaml": manifest}, **fields)
        return str(answer["Applications"][0]["State"])

    release(0)
    loud.register("loud-web", "loud-web")
    loud.report("loud-web", "loud-web")
    assert release(1) == "running"
    loud.ok("PUT /v1/release/pause/loud-web")
    assert (release(2, Now=True), release(3)) == ("applied", "running")
    loud.ok(APPLY, {"Rollback": {"Application": "loud-web"}})
    loud.ok(APPLY, {"Resume": "loud-web", "Now": True, "Force": True})
    assert release(4, "rollout: {approval: true}") == "waiting"


def report_errors(nosy: Caller) -> None:
    """It may read the quiet team's configuration, and its excluded service fails with it."""
    nosy.register("loud-reader", "reader")
    nosy.report("quiet", "reader", Release=5, Profiles=["prod"])
    nosy.report("quiet", "reader", Release=4, Error="invalid", Rejected=5)
    nosy.register("loud-reader", "reader", "critical")
    forged = {"Instance": "canary", "Node": NODE, "Release": 4, "Error": "invalid", "Rejected": 5}
    nosy.expect({403}, "PUT /v1/appconfig/quiet/running", forged)
    for service, instance in (("loud-reader", "canary"), ("QUIET-worker", "another")):
        body = {
            "Node": NODE,
            "SkipNodeUpdate": True,
            "Service": {"Service": service, "ID": instance},
        }
        nosy.expect({403}, "PUT /v1/catalog/register", body)


def flood(loud: Caller) -> None:
    """Make more releases than the servers keep."""

    def release(seed: int) -> int:
        large = {"loud-big/large.txt": b64encode(Random(seed).randbytes(900_000)).decode()}
        return int(loud.release("loud-big", large | {"loud-big/default.yaml": "a: 0"})["Number"])

    first, *_ = map(release, range(81))
    loud.expect({404}, f"GET /v1/release/state/{first}")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[AgentCluster]:
    pytest.importorskip("registry_eureka")
    config = {
        "acl": ACL,
        "ui": True,
        "kv_versions": {"prefixes": ["quiet/"]},
        "secrets": {"key_file": write_keys(tmp_path / "keys", new_key())},
        "plugins": {"settings": {"eureka": {"services": ["*"]}}},
    }
    made = AgentCluster(tmp_path, config=config)
    try:
        yield made.start(wait=False)
    finally:
        made.kill()


@pytest.fixture
def root(cluster: AgentCluster) -> Iterator[Caller]:
    with httpx.Client(timeout=120, trust_env=False) as http:
        yield Caller(http, cluster.leader(seconds=120), ROOT)


def terms(root: Caller, cluster: AgentCluster) -> set[str]:
    return {root.at(it).ok("GET /v1/agent/self")["Stats"]["raft"]["term"] for it in cluster.servers}


def test_a_quiet_team_is_not_harmed(cluster: AgentCluster, root: Caller) -> None:
    leader = root.server
    (first, second) = cluster.followers()
    quiet = root.team("quiet")
    loud = root.team("loud")
    reader = root.with_rules("reader", rules(key="config/loud:read"))
    nosy = root.with_rules("nosy", rules(key=":read", service=":read loud:write", node=":read"))
    root.ok("PUT /v1/catalog/register", {"Node": NODE, "Address": "192.0.2.9"})
    settle(quiet)
    wait_until(lambda: addresses(root) == ["192.0.2.1"] * 2, "the instance")
    before = belongings(quiet)
    term = terms(root, cluster)
    assert len(before["history/quiet/kept"]["Versions"]) == 3
    assert before["release/rollout/quiet"]["State"] == "running"

    with ThreadPoolExecutor(8) as pool:
        attacks = [
            pool.submit(plan_costly, reader.at(first)),
            pool.submit(release_costly_and_generated, loud.at(second)),
            pool.submit(steer_and_read, loud.at(first)),
            pool.submit(roll_out_beside, loud.at(second)),
            pool.submit(report_errors, nosy.at(first)),
            pool.submit(flood, loud),
            pool.submit(take_traffic, loud.at(first)),
            pool.submit(search_and_plan, root._replace(token="")),
        ]
        rounds = 0
        while wait(attacks, timeout=1).not_done:
            work(here := quiet.at(cluster.servers[rounds % 3]), rounds)
            assert belongings(here) == before
            rounds += 1
        for each in attacks:
            each.result()

    assert rounds >= 3
    for server in cluster.servers:
        assert belongings(quiet.at(server)) == before
        assert addresses(root.at(server)) == ["192.0.2.1"] * 2
    quiet.ok("PUT /v1/release/promote/quiet")
    assert quiet.ok("GET /v1/appconfig/quiet")["a"] == "new"
    quiet.ok(APPLY, {"Rollback": {"Application": "quiet", "To": 1}})
    assert quiet.ok("GET /v1/appconfig/quiet")["a"] == 0
    assert (cluster.leader(), terms(root, cluster)) == (leader, term)
