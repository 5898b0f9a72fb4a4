"""Unmodified programs read a release with one changed setting, and take part in rollouts."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest

from registry.agent.checks import scheduler
from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.access.guarded import GuardedThread, guarded_thread
from support.platforms.client_packages import CLIENTS
from support.plugins.packages import PLUGINS
from tools.docs.blocks import properties

pytestmark = pytest.mark.slow

#: The last profile shortens the list again, and returns the pool to its default.
FILES = {
    "registry.yaml": "profiles: [prod, eu]",
    "application.yml": "greeting: ${NO_SUCH_VARIABLE:grüezi}\n",
    "application.properties": "shop.mail=shared\nshop.database=h2:mem:dev",
    "application-prod.yml": "shop.queue: shared-prod",
    "shop.yml": """
db:
  hosts: [a, b, c]
  pool: 5
  password:
  routes: {orders: /orders/**, fallback: /**}
""",
    "shop-prod.yml": "db: {hosts: [p, q, r, s], pool: 50, routes: {orders: /prod/**}}",
    "shop-eu.yml": "db: {hosts: [x, z], pool: 5}",
}
ROUTES = {"orders": "/prod/**", "fallback": "/**"}
MERGED = {"hosts": ["x", "z"], "pool": 5, "password": "", "routes": ROUTES}
CHANGE = {"shop-eu.yml": "db: {hosts: [w], pool: 7}"}
CHANGED = MERGED | {"hosts": ["w"], "pool": 7}
PREFIX = "_appconfig/shop/prod,eu/shop-1"

Wait = Callable[[Callable[[], bool], str], None]


class AppAgent(NamedTuple):
    """An agent with access control, and the token of the application."""

    agent: GuardedThread
    token: str
    log: Path

    @property
    def port(self) -> str:
        return self.agent.address.rpartition(":")[2]

    def release(self, files: dict[str, str]) -> None:
        self.agent.ok("PUT release/apply", body={"Files": files, "Now": True})

    def register(self) -> None:
        self.agent.ok("PUT agent/service/register", self.token, {"Name": "shop", "ID": "shop-1"})

    def has_report(self) -> bool:
        status = self.agent.ok("GET release/status/shop")
        reports = [each for each in status["Instances"] if "State" in each]
        assert all(each["Profiles"] == ["prod", "eu"] for each in reports)
        return [(it["Instance"], it["Release"]) for it in reports] == [
            ("shop-1", status["Release"])
        ]

    @contextmanager
    def running(self, *command: str, **environment: str) -> Iterator[Wait]:
        """Run a program. Gives a function that waits for a condition while the program lives."""
        with self.log.open("ab") as log:
            process = subprocess.Popen(
                command,
                stdout=log,
                stderr=log,
                env=os.environ | environment,
                stdin=subprocess.DEVNULL,
                start_new_session=True,
            )

        def wait(holds: Callable[[], bool], what: str) -> None:
            wait_until(
                lambda: process.poll() is not None or holds(),
                lambda: f"{what}:\n{self.log.read_text()}",
                seconds=240,
            )
            assert process.poll() is None, self.log.read_text()

        try:
            yield wait
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[AppAgent]:
    monkeypatch.syspath_prepend(PLUGINS / "registry-spring-config")
    plugins = {
        "spring-config": import_module("registry_spring_config"),
        "spring-refresh": import_module("registry_spring_config.refresh_plugin"),
    }
    selection = {"settings": {"spring-refresh": {"networks": ["127.0.0.0/8"]}}}
    arguments = ("-dev", "-hcl", json.dumps({"plugins": selection}))
    with guarded_thread(tmp_path, "n1", *arguments, plugins=plugins) as agent:
        token = agent.token(key="config/shop/:read", service="shop:write")
        yield AppAgent(agent, token, tmp_path / "program.log")


def consul_config(site: AppAgent) -> dict[str, str]:
    shown = properties("connect.md", "spring.cloud.consul.config.prefixes[0]")
    own = {name: value.replace("shop-1", "INSTANCE") for name, value in shown.items()}
    return {"spring.config.import": "consul:", **own}


def starter_config(site: AppAgent) -> dict[str, str]:
    (shown,) = properties("connect.md", "spring.config.import").values()
    return {
        "shop.import": shown.replace("localhost:8500", site.agent.address).replace(
            "shop-1", "INSTANCE"
        ),
        "spring.cloud.config.import-check.enabled": "false",  # it does not see through a variable
        "spring.cloud.config.token": site.token,
        "spring.cloud.consul.config.enabled": "false",
        "spring.cloud.consul.discovery.metadata.config-refresh": "/actuator/refresh",
        "management.endpoints.web.exposure.include": "health,refresh",
    }


def spring(
    application: Path,
    site: AppAgent,
    client: Callable[[AppAgent], dict[str, str]],
    port: int,
    instance: str,
) -> list[str]:
    settings = client(site) | {
        "server.port": str(port),
        "server.address": "127.0.0.1",
        "spring.application.name": "shop",
        "spring.profiles.active": "prod,eu",
        "spring.cloud.consul.host": "127.0.0.1",
        "spring.cloud.consul.port": site.port,
        "spring.cloud.consul.token": site.token,
        "spring.cloud.consul.discovery.hostname": "127.0.0.1",
        "spring.cloud.consul.discovery.instance-id": instance,
    }
    options = [
        f"--{name}={value.replace('INSTANCE', instance)}" for name, value in settings.items()
    ]
    jar = application.with_stem(f"shop-1-{client.__name__}")
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-jar", str(jar), *options]


@pytest.mark.parametrize("client", [consul_config, starter_config])
def test_spring_gets_the_merged_result_and_each_change(
    spring_application: Path, site: AppAgent, client: Callable[[AppAgent], dict[str, str]]
) -> None:
    site.release(FILES)
    override = {"Application": "shop", "Name": "shop.cache", "Value": "override"}
    site.agent.ok("PUT release/apply", body={"Set": [override], "Now": True})
    [port] = free_ports(1)
    with (
        site.running(*spring(spring_application, site, client, port, "shop-1")) as wait,
        httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=120, trust_env=False) as shop,
    ):
        wait(site.has_report, "the report")
        # Until then, Spring ignores a change.
        wait(lambda: shop.get("/actuator/health/readiness").is_success, "the end of the start")
        assert shop.get("/greeting").text == "grüezi"
        assert (bound := shop.get("/settings").json()) == MERGED
        assert list(bound["routes"]) == list(ROUTES)
        if client is starter_config:  # the jar's files for `prod` lie between the repository's
            found = [shop.get(f"/value/{it}").text for it in ("mail", "database", "queue", "cache")]
            assert found == ["shared", "jar-prod", "shared-prod", "override"]
        site.release(FILES | CHANGE)
        wait(site.has_report, "the report of the change")
        wait(lambda: shop.get("/settings").json() == CHANGED, "the change")


def test_node_follows_from_before_the_first_release(npm_packages: Path, site: AppAgent) -> None:
    def versions() -> list[Any]:
        lines = site.log.read_text().split("\n")[:-1]
        return [json.loads(line) for line in lines if line.startswith("{")]

    command = (
        "node",
        str(CLIENTS / "node/follow.cjs"),
        site.port,
        f"{PREFIX}/keys/db/",
        site.token,
    )
    others = {"password": None, "routes/orders": "/prod/**", "routes/fallback": "/**"}
    site.register()
    with site.running(*command, NODE_PATH=str(npm_packages)) as wait:
        wait(lambda: versions() == [{}], "the empty result")
        site.release(FILES)
        wait(lambda: versions()[-1] == {"hosts": '["x","z"]', "pool": "5"} | others, "the keys")
        wait(site.has_report, "the report")
        site.release(FILES | CHANGE)
        wait(lambda: versions()[-1] == {"hosts": '["w"]', "pool": "7"} | others, "the change")
        wait(site.has_report, "the report of the change")


def test_viper_reads_one_document(viper_program: Path, site: AppAgent) -> None:
    site.release(FILES)
    for name in ("json", "yaml"):
        printed = subprocess.check_output(
            [viper_program, site.agent.address, f"{PREFIX}/config.{name}", name],
            env=os.environ | {"CONSUL_HTTP_TOKEN": site.token},
            timeout=120,
        )
        assert {"password": ""} | json.loads(printed)["db"] == MERGED  # viper leaves out a null
    site.register()
    wait_until(site.has_report, "the report")


# Rollouts


class Fleet(NamedTuple):
    """Instances of the shop, and a client that keeps asking each healthy one for its pool."""

    site: AppAgent
    size: int
    client: httpx.Client
    wait: Wait

    def pools(self) -> list[int]:
        found = []
        for each in self.site.agent.ok("GET health/service/shop?passing"):
            with suppress(httpx.HTTPError, ValueError):  # an answer may be cut off
                answer = self.client.get(f"http://127.0.0.1:{each['Service']['Port']}/settings")
                found.append(answer.raise_for_status().json()["pool"])
        return found

    def has(self, pool: int) -> bool:
        status = self.site.agent.ok("GET release/status/shop")
        reports = [(each.get("Release"), "Follows" in each) for each in status["Instances"]]
        return (
            reports == [(status["Release"], True)] * self.size
            and self.pools() == [pool] * self.size
        )

    def roll_out(self, change: dict[str, str], serving_min: int, **terms: str) -> Any:
        """Return the rollout after its end."""
        body = {"Files": FILES | change, "Rollout": {"Timeout": "1h", **terms}}
        number = self.site.agent.ok("PUT release/apply", body=body)["Number"]
        line = f"GET release/rollout/shop?release={number}"

        def has_ended() -> bool:
            assert len(self.pools()) >= serving_min
            return bool(self.site.agent.ok(line)["State"] != "running")

        self.wait(has_ended, "the end of the rollout")
        return self.site.agent.ok(line)

    def rolls_back(self, pool: str, reason: str, grace: str = "1s") -> None:
        bad = self.roll_out(
            {"shop-eu.yml": f"db: {{pool: {pool}}}"}, self.size - 1, Bake="1h", Grace=grace
        )
        assert (bad["State"], len(bad["Instances"])) == ("failed", 1)
        assert reason in bad["Reason"]
        self.wait(lambda: self.has(5), "the former release")

    def completes(
        self,
        change: dict[str, str],
        serving_min: int,
        seen: str = "reported it as applied and passed",
    ) -> None:
        good = self.roll_out(change, serving_min, Bake="200ms", Grace="1h")
        assert f"{self.size} of {self.size} instances {seen}" in good["Reason"], good
        self.wait(lambda: self.has(7), "the new release")


@contextmanager
def fleet_of(site: AppAgent, commands: list[list[str]]) -> Iterator[Fleet]:
    site.release(FILES)
    folder = str(site.log.parent)
    environment = {
        "REGISTRY_HTTP_ADDR": site.agent.address,
        "REGISTRY_HTTP_TOKEN": site.token,
        "REGISTRY_CACHE_DIR": folder,
        "HOME": folder,
    }
    with ExitStack() as stack, httpx.Client(timeout=120, trust_env=False) as client:
        waits = [stack.enter_context(site.running(*each, **environment)) for each in commands]
        fleet = Fleet(site, len(commands), client, waits[0])
        fleet.wait(lambda: fleet.has(5), "the start")
        yield fleet


def test_rollouts_to_spring(spring_application: Path, site: AppAgent) -> None:
    check = {"path": "/settings", "interval": "1s", "timeout": "2m"}
    options = [f"--spring.cloud.consul.discovery.health-check-{it}={check[it]}" for it in check]
    ports = free_ports(2)
    commands = [
        spring(spring_application, site, consul_config, it, f"shop-{it}") + options for it in ports
    ]
    with fleet_of(site, commands) as fleet:
        urls = [f"http://127.0.0.1:{each}/actuator/health/readiness" for each in ports]
        fleet.wait(lambda: all(fleet.client.get(it).is_success for it in urls), "readiness")
        fleet.rolls_back("many", "failed a check")
        fleet.completes(CHANGE, serving_min=2, seen="fetched it and passed")


WSGI = """
import contextlib, json, os
from registry_agent_client import SyncRegistry, services

services.HEARTBEAT_S_MAX = 0.2
stack = contextlib.ExitStack()
registry = stack.enter_context(SyncRegistry())
settings = registry.config("shop", profile="prod,eu")

def pool():
    return int(settings.value["db"]["pool"])

stack.enter_context(registry.service("shop", port=int(os.environ["PORT"]), ttl="1h", check=pool))

def app(environ, start_response):
    body = json.dumps({"pool": pool()}).encode()
    start_response("200 OK", [])
    return [body]
"""


def test_rollouts_to_gunicorn(site: AppAgent, tmp_path: Path) -> None:
    (tmp_path / "wsgi.py").write_text(WSGI)
    path = f"--pythonpath={tmp_path},{PLUGINS / 'registry-agent-client'}"
    gunicorn = [sys.executable, "-m", "gunicorn", path, "--workers=2", "--timeout=0", "wsgi:app"]
    commands = [
        [*gunicorn, f"--bind=127.0.0.1:{port}", f"--env=PORT={port}", *more]
        for port, more in zip(free_ports(2), ([], ["--preload"]), strict=True)
    ]
    with fleet_of(site, commands) as fleet:
        fleet.rolls_back("many", "failed a check")
        fleet.completes(CHANGE, serving_min=2)


#: It exits if the pool is no number, and never listens if it is 0.
SLOW_STARTER = r"""
import contextlib, os, socket, sys, time

pool = int(os.environ["DB_POOL"])
time.sleep(int(sys.argv[2]) if pool else 3600)
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    with contextlib.suppress(OSError), listener.accept()[0] as peer:
        peer.recv(4096)
        peer.sendall(b'HTTP/1.0 200 OK\r\n\r\n{"pool": %d}' % pool)
"""


def under_exec(count: int, start_s: int) -> list[list[str]]:
    flags = "shop -profile=prod,eu -env=DB_POOL -settle=0 -register -health-interval=1s -drain=0"
    sidecar = [sys.executable, "-m", "registry", "appconfig", "exec", *flags.split()]
    program = [sys.executable, "-S", "-c", SLOW_STARTER]
    ports = free_ports(count)
    return [[*sidecar, f"-port={it}", "--", *program, str(it), str(start_s)] for it in ports]


def test_rollouts_to_programs_that_restart(site: AppAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "EARLY_RUN_S", 0.3)
    with fleet_of(site, under_exec(5, start_s=1)) as fleet:
        fleet.rolls_back("many", "rejected it", grace="1h")
        fleet.rolls_back("0", "failed a check")
        # One restarts at a time, but a round of requests can meet two restarts.
        seen = "reported it as applied, but only the port was checked"
        fleet.completes(CHANGE, serving_min=3, seen=seen)
        fleet.completes(CHANGE | {"shop.xml": "<unread/>"}, serving_min=5, seen=seen)


def test_some_programs_serve_while_a_release_is_taken_back(site: AppAgent) -> None:
    with fleet_of(site, under_exec(3, start_s=3)) as fleet:

        def all_have(pool: int) -> bool:
            pools = fleet.pools()
            assert pools, "no instance serves"
            return pools == [pool] * 3

        terms = {"Steps": ["all"], "Bake": "1h"}
        site.agent.ok("PUT release/apply", body={"Files": FILES | CHANGE, "Rollout": terms})
        fleet.wait(lambda: all_have(7), "the release")
        site.agent.ok("PUT release/apply", body={"Rollback": {"Application": "shop"}})
        fleet.wait(lambda: all_have(5), "the end of the rollout")

        site.release(FILES)
        site.agent.ok("PUT release/apply", body={"Resume": "shop"})
        site.release(FILES | {"shop-eu.yml": "db: {pool: 8}"})
        fleet.wait(lambda: fleet.has(8), "a release without a rollout")
        site.agent.ok("PUT release/apply", body={"Rollback": {"Application": "shop"}})
        fleet.wait(lambda: all_have(5), "the rollback of a finished release")
