"""The instances for a container's labels, and an agent that follows an imitation of Docker."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, suppress
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
import pytest
import yaml

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import registry_docker
from registry_docker import engine
from registry_docker.container import Container
from registry_docker.instances import instances_of
from registry_docker.lifecycle import Lifecycle
from registry_docker.settings import Settings

from registry.errors import ConfigError
from registry.hooks import SourcedCheck, SourcedService
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.timing.waiting import until

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "docker-compose" / "web.yml"

Json = dict[str, Any]


def container(
    name: str = "shop", ports: tuple[str, ...] = ("80/tcp",), ip: str = "127.0.0.1", **labels: str
) -> Json:
    """An answer of Docker. Each port is published, with 8000 added to its number."""
    bindings = {
        port: [{"HostIp": "0.0.0.0", "HostPort": str(8000 + int(port[:-4]))}] for port in ports
    }
    return {
        "Name": f"/{name}",
        "Created": "2030-01-01T00:00:00Z",
        "State": {"Status": "running"},
        "Config": {
            "Env": None,
            "Labels": {f"SERVICE_{label}": value for label, value in labels.items()},
            "ExposedPorts": {port: {} for port in ports},
        },
        "NetworkSettings": {"Ports": bindings, "Networks": {"bridge": {"IPAddress": ip}}},
    }


def instances(answer: Json, **settings: Any) -> list[SourcedService]:
    given = Settings(host="unix:///docker.sock", **settings)
    return instances_of(msgspec.convert(answer, Container), given, "n1")


def test_labels_and_variables() -> None:
    answer = container(NAME="web", TAGS="a, b\\,c", CHECK_DEREGISTER_AFTER="1m")
    answer["Config"]["Env"] = ["SERVICE_NAME=old", "SERVICE_REGION=a=b", "SERVICE_TOKEN=x", "BARE"]
    (found,) = instances(answer, meta_variables=("SERVICE_REGION",))
    assert (found.name, found.id, found.address, found.port) == ("web", "n1:shop:80", "", 8080)
    assert (found.tags, found.meta, found.check) == (("a", "b,c"), {"region": "a=b"}, None)


@pytest.mark.parametrize("name", ["DB_URL", "DB_PASS", "80_DSN", "80_REGION", "region", "CHECK_X"])
def test_a_variable_that_is_not_listed_gives_no_metadata(name: str) -> None:
    answer = container(ROUTING_KEY="a")
    answer["Config"]["Env"] = ["SERVICE_NAME=web", "SERVICE_80_CHECK_TCP=1", f"SERVICE_{name}=s3"]
    (found,) = instances(answer, meta_variables=("SERVICE_REGION",))
    assert (found.name, found.meta) == ("web", {"routing_key": "a"})
    assert found.check == SourcedCheck(tcp="127.0.0.1:8080")
    assert "s3" not in repr(found)


@pytest.mark.parametrize("name", ["region", "SERVICE_*"])
def test_a_variable_is_listed_by_its_full_name(name: str) -> None:
    with pytest.raises(ValueError, match="such as SERVICE_REGION"):
        instances(container(), meta_variables=(name,))


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({"TAGS": "a"}, {}),
        ({"NAME": "a", "IGNORE": "1"}, {}),
        ({"NAME": "a"}, {"n1:shop:53:udp": "a-53", "n1:shop:80": "a-80"}),
        ({"NAME": "a", "53_IGNORE": "1", "80_ID": "mine"}, {"mine": "a-80"}),
        ({"80_NAME": "b"}, {"n1:shop:80": "b"}),
    ],
)
def test_names_of_several_ports(labels: dict[str, str], expected: dict[str, str]) -> None:
    found = instances(container("shop", ("80/tcp", "53/udp"), **labels))
    assert {each.id: each.name for each in found} == expected


@pytest.mark.parametrize(
    ("networks", "settings", "expected"),
    [
        ({"a": "10.0.0.1"}, {"address": "192.0.2.1"}, ("192.0.2.1", 8080)),
        ({"b": "10.0.0.2", "a": "10.0.0.1"}, {"internal": True}, ("10.0.0.1", 80)),
        ({"b": "10.0.0.2", "a": "10.0.0.1"}, {"internal": True, "network": "b"}, ("10.0.0.2", 80)),
        ({"host": ""}, {}, ("", 80)),
        ({"host": ""}, {"internal": True, "address": "192.0.2.1"}, ("192.0.2.1", 80)),
    ],
)
def test_addresses(networks: dict[str, str], settings: Json, expected: tuple[str, int]) -> None:
    answer = container(NAME="web")
    answer["NetworkSettings"]["Networks"] = {k: {"IPAddress": v} for k, v in networks.items()}
    assert [(each.address, each.port) for each in instances(answer, **settings)] == [expected]


def test_a_container_cannot_pose_as_a_server() -> None:
    with pytest.raises(ValueError, match="reserved for the servers"):
        instances(container(NAME="Consul"))


def test_labels_cannot_aim_a_check_at_the_loopback_of_an_agent_in_a_container() -> None:
    answer = container("shop", (), **{"8500_NAME": "web", "CHECK_HTTP": "/v1/agent/self"})
    answer["NetworkSettings"]["Networks"] = {"host": {}}
    with pytest.raises(ValueError, match="needs `address`"):
        instances(answer, internal=True)


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({"CHECK_TCP": "false"}, None),
        (
            {"80_CHECK_TCP": "true", "CHECK_INTERVAL": "1m", "CHECK_TIMEOUT": "500ms"},
            SourcedCheck(tcp="127.0.0.1:8080", interval_s=60, timeout_s=0.5),
        ),
        (
            {"CHECK_GRPC": "true", "CHECK_GRPC_USE_TLS": "true", "CHECK_TLS_SKIP_VERIFY": "true"},
            SourcedCheck(grpc="127.0.0.1:8080", grpc_use_tls=True, tls_skip_verify=True),
        ),
        (
            {"CHECK_TTL": "30s", "CHECK_INITIAL_STATUS": "passing"},
            SourcedCheck(ttl_s=30, status="passing"),
        ),
    ],
)
def test_checks(labels: dict[str, str], expected: SourcedCheck | None) -> None:
    assert [each.check for each in instances(container(NAME="web", **labels))] == [expected]


@pytest.mark.parametrize(
    ("labels", "reason"),
    [
        ({"CHECK_SCRIPT": "true"}, "cannot run a script"),
        ({"CHECK_HTTP": "@example.com/"}, "SERVICE_CHECK_HTTP must be a path"),
        ({"CHECK_HTTPS": "@example.com/"}, "SERVICE_CHECK_HTTPS must be a path"),
        ({"CHECK_TTL": "soon"}, "SERVICE_CHECK_TTL must be a duration"),
        ({"CHECK_INITIAL_STATUS": "fine"}, "must be passing"),
    ],
)
def test_an_unusable_check_is_critical(labels: dict[str, str], reason: str) -> None:
    (found,) = instances(container(NAME="web", **labels))
    assert (found.status, found.check) == ("critical", None)
    assert reason in found.output


def crashes(count: int, after_s: int) -> str:
    return f"start read wait={after_s} die=1 " * count + "start read "


@pytest.mark.parametrize(
    ("options", "story", "expected"),
    [
        ({}, "die=1", "critical"),
        ({}, "die=1 wait=3600", ""),
        ({}, "die=1 destroy", ""),
        ({}, "die=1 start", "critical"),
        ({}, "die=1 start die=1 stop", ""),
        ({}, crashes(2, 15), "passing"),
        ({}, crashes(3, 15) + "wait=119", "critical"),
        ({}, crashes(3, 15) + "wait=120", "passing"),
        ({}, crashes(3, 15) + "wait=100 die=1 start read wait=100", "critical"),
        ({}, crashes(3, 15) + crashes(1, 1), "critical"),
        ({}, crashes(3, 15) + crashes(1, 120), "passing"),
        ({}, crashes(3, 15) + "kill=15", ""),
        ({}, crashes(3, 15) + "kill=15 die=143 stop start read", "passing"),
        ({}, crashes(6, 15).replace("die=1", "die=0"), "passing"),  # it exits by design
        ({}, crashes(6, 1), "passing"),  # it has waited for its database
        ({}, "healthy " + crashes(3, 15), "passing"),
        ({"Env": ["SERVICE_CHECK_TCP=true"]}, crashes(3, 15), "passing"),
        ({}, "die=0", ""),
        ({}, "die=130", ""),
        ({}, "die=143", "critical"),
        ({}, "kill=9 die=137", "critical"),
        ({}, "kill=1", "passing"),
        ({}, "kill=1 die=129", "critical"),
        ({}, "kill=15", ""),
        ({}, "kill=15 die=1", ""),
        ({}, "kill=15 wait=10 kill=9 die=137", ""),
        ({}, "kill=15 wait=60 kill=9 stop die=137", ""),
        ({}, "kill=15 wait=60 kill=9 read die=137 stop", ""),
        ({}, "kill=15 wait=30 die=143 stop", ""),
        ({}, "kill=15 die=143 stop start", ""),
        ({}, "kill=15 die=143 stop start read die=1", "critical"),
        ({}, "kill=15 wait=600 read", ""),  # the daemon may have its own default-stop-timeout
        ({}, "kill=15 wait=600 die=1", ""),
        ({"StopTimeout": 5}, "kill=15 wait=600", ""),  # docker stop -t
        ({"StopTimeout": 60}, "kill=15 wait=59", ""),
        ({"StopTimeout": 60}, "unseen-start wait=1 kill=15 read", ""),
        ({"StopTimeout": 60}, "kill=15 die=0 stop wait=5 unseen-start read", "passing"),
        ({"StopTimeout": -1}, "kill=15 wait=5 unseen-start read die=1", "critical"),
        ({"StopSignal": "SIGQUIT"}, "kill=15", "passing"),
        ({"StopSignal": "quit"}, "kill=3", ""),
        ({"StopSignal": "3"}, "kill=3", ""),
        ({"StopSignal": "SIGRTMIN+3"}, "kill=37", ""),
        ({"AutoRemove": True}, "die=1 destroy", "critical"),
        ({"AutoRemove": True}, "kill=9 die=137 destroy", ""),
    ],
)
def test_a_failure_is_told_from_a_stop(options: Json, story: str, expected: str) -> None:
    answer = container(NAME="web") | {"HostConfig": options}
    answer["Config"] |= options
    running = msgspec.convert(answer, Container)
    lifecycle = Lifecycle()
    now_s = 1000
    for step in ("read", *story.split()):
        action, _, value = step.partition("=")
        if action == "wait":
            now_s += int(value)
        elif action == "unseen-start":
            answer["State"]["StartedAt"] = datetime.fromtimestamp(now_s, UTC).isoformat()
            running = msgspec.convert(answer, Container)
        elif action == "healthy":
            answer["State"]["Health"] = {"Status": "healthy"}
            running = msgspec.convert(answer, Container)
        elif action == "read":
            lifecycle.note_state(running, instances(answer), missed_events=False)
        else:
            lifecycle.note_event(action, {"signal": value, "exitCode": value}, now_s)
    assert "".join(each.status for each in lifecycle.listed(now_s, 3600)) == expected


class Docker:
    """Serves the calls that the plugin makes, on a Unix socket."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.host = f"unix://{path}"
        self.containers: dict[str, Json] = {}
        self.version = "1.52"
        self.hanging: set[str] = set()
        self._connections: set[asyncio.StreamWriter] = set()
        self._streams: list[asyncio.StreamWriter] = []

    async def start(self) -> None:
        self._server = await asyncio.start_unix_server(self._serve, self.path)

    async def stop(self) -> None:
        self._server.close()
        self._streams.clear()
        for each in list(self._connections):
            each.close()
        await until(lambda: not self._connections)

    def run(self, *answers: Json) -> None:
        for answer in answers:
            self.containers[answer["Name"][1:]] = answer
            self.change(answer["Name"][1:], Status="running")

    def change(self, name: str, **state: object) -> None:
        self.containers[name]["State"] = state
        action = "die" if state["Status"] in ("exited", "restarting") else "start"
        self.emit(name, action, exitCode=str(state.get("ExitCode", 0)))

    def exit(self, name: str, code: int, status: str = "exited") -> None:
        self.containers[name]["NetworkSettings"] = {"Networks": {"bridge": {}}}
        self.change(name, Status=status, ExitCode=code, FinishedAt=datetime.now(UTC).isoformat())

    def emit(self, name: str, action: str, **attributes: str) -> None:
        labels = self.containers[name]["Config"]["Labels"] | attributes
        event = {"Type": "container", "Action": action, "Actor": {"ID": name, "Attributes": labels}}
        for stream in self._streams:
            stream.write(json.dumps(event, ensure_ascii=False).encode() + b"\n")

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections.add(writer)
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
                self._answer(path, writer)
        self._streams = [each for each in self._streams if each is not writer]
        writer.close()
        self._connections.remove(writer)

    def _answer(self, path: str, writer: asyncio.StreamWriter) -> None:
        if not path.startswith(f"/v{self.version}/"):
            status = 200 if path == "/_ping" else 400
            head = f"HTTP/1.1 {status} \r\nApi-Version: {self.version}\r\nContent-Length: 0"
            writer.write(f"{head}\r\n\r\n".encode())
            return
        path = path.removeprefix(f"/v{self.version}")
        name = path.partition("?")[0].removeprefix("/containers/").removesuffix("/json")
        if path.startswith("/events?"):
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            self._streams.append(writer)
        elif name not in self.hanging:
            exited = {k for k, v in self.containers.items() if v["State"]["Status"] == "exited"}
            ids = exited if "exited" in path else self.containers.keys() - exited
            answer = [{"Id": k} for k in ids] if name == "json" else self.containers.get(name)
            body = json.dumps(answer)
            status = 404 if answer is None else 200
            writer.write(f"HTTP/1.1 {status} \r\nContent-Length: {len(body)}\r\n\r\n".encode())
            writer.write(body.encode())


@pytest.fixture
async def docker() -> AsyncIterator[Docker]:
    with TemporaryDirectory() as directory:  # `tmp_path` may be too long for a socket
        served = Docker(f"{directory}/docker.sock")
        await served.start()
        yield served
        await served.stop()


def section(host: str, **settings: object) -> Json:
    return {"plugins": {"settings": {"docker": {"host": host, "internal": True, **settings}}}}


def agent_of(config: Json, **options: Any) -> AbstractAsyncContextManager[InProcessAgent]:
    return agent_in_process({"docker": registry_docker}, config=config, **options)


async def healthy(agent: InProcessAgent, *expected: str) -> None:
    """Wait until the healthy instances of `web` have these addresses."""

    async def is_shown() -> bool:
        answer = await agent.http.get("/v1/health/service/web?passing")
        found = answer.json() if answer.is_success else [{"Service": {"Address": "no leader"}}]
        return sorted(each["Service"]["Address"] for each in found) == list(expected)

    await until(is_shown, str(expected))


def web(number: int, **labels: str) -> Json:
    return container(f"web{number}", ("80/tcp",), f"10.0.0.{number}", NAME="web", **labels)


async def test_instances_follow_the_events(docker: Docker) -> None:
    docker.run(web(1))
    async with agent_of(section(docker.host)) as agent:
        await healthy(agent, "10.0.0.1")
        docker.run(web(2), web(3))
        await healthy(agent, "10.0.0.1", "10.0.0.2", "10.0.0.3")
        docker.change("web1", Status="running", Health={"Status": "unhealthy"})
        docker.change("web2", Status="paused", Health={"Status": "healthy"})
        await healthy(agent, "10.0.0.3")
        docker.change("web1", Status="running", Health={"Status": "healthy"})
        docker.change("web2", Status="exited")
        docker.change("web3", Status="exited")
        del docker.containers["web3"]  # as with --rm
        await healthy(agent, "10.0.0.1")
        assert len((await agent.http.get("/v1/agent/services")).json()) == 1
        assert agent.report("docker")["Errors"] == []


async def test_the_version_of_the_api_follows_an_upgrade_of_docker(docker: Docker) -> None:
    docker.run(web(1))
    async with agent_of(section(docker.host)) as agent:
        await healthy(agent, "10.0.0.1")
        await docker.stop()
        docker.version = "1.60"
        docker.run(web(2))
        await docker.start()
        await healthy(agent, "10.0.0.1", "10.0.0.2")


async def listed(agent: InProcessAgent, **expected: str) -> None:
    """Wait until exactly these containers are registered, with these statuses."""

    async def is_shown() -> bool:
        checks = (await agent.http.get("/v1/agent/checks")).json().values()
        return {each["ServiceID"].split(":")[1]: each["Status"] for each in checks} == expected

    await until(is_shown, str(expected))


async def test_failures_outlast_the_agent_but_not_their_time(
    docker: Docker, tmp_path: Path
) -> None:
    arguments = ("-server", "-bootstrap", "-node=n1", "-bind=127.0.0.1")
    options = {"arguments": arguments, "data_dir": tmp_path}
    docker.run(*map(web, range(1, 6)))
    docker.exit("web4", 1, "restarting")
    docker.exit("web5", 1)
    async with agent_of(section(docker.host), **options) as agent:
        await listed(agent, web1="passing", web2="passing", web3="passing", web4="critical")
        docker.exit("web1", 137)
        await listed(agent, web1="critical", web2="passing", web3="passing", web4="critical")
    docker.exit("web2", 1)
    docker.exit("web3", 143)
    async with agent_of(section(docker.host), **options) as agent:
        await listed(agent, web1="critical", web2="critical", web4="critical")
        docker.run(web(1))
        await listed(agent, web1="passing", web2="critical", web4="critical")
    async with agent_of(section(docker.host, keep_failed_s=0.1), **options) as agent:
        await listed(agent, web1="passing")
        docker.exit("web1", 1)
        await listed(agent)


def test_the_end_of_a_loop_needs_no_event() -> None:
    lifecycle = Lifecycle()
    for now_s in (0, 20, 40):
        lifecycle.note_event("start", {}, now_s)
        lifecycle.note_event("die", {"exitCode": "1"}, now_s + 20)
    lifecycle.note_state(msgspec.convert(web(1), Container), [], missed_events=False)
    assert 180 in lifecycle.changes_at_s(3600)


async def test_a_successor_ends_the_failure(docker: Docker) -> None:
    docker.run(web(1, ID="n:same"))
    async with agent_of(section(docker.host)) as agent:
        await listed(agent, same="passing")
        docker.exit("web1", 1)
        await listed(agent, same="critical")
        docker.run(web(2, ID="n:same"))
        await healthy(agent, "10.0.0.2")
        docker.emit("web2", "kill", signal="15")
        await listed(agent)
        assert agent.report("docker")["Errors"] == []


async def test_status_warns_while_docker_cannot_be_reached(docker: Docker) -> None:
    async def warns(expected: bool) -> bool:
        findings = await agent.http.get("/v1/operator/findings")
        return ("plugin docker (cannot follow Docker" in findings.text) == expected

    await docker.stop()
    async with agent_of({}) as agent:
        agent.write_config("docker.json", section(docker.host))
        await until(lambda: warns(True))
        await docker.start()
        await until(lambda: warns(False))
        await docker.stop()
        await until(lambda: warns(True))
        agent.write_config("docker.json", {})
        await until(lambda: warns(False))


async def test_a_container_goes_though_docker_answers_no_more(docker: Docker) -> None:
    """As when Docker shuts down: it closes its socket first, and then stops the containers."""
    docker.run(web(1))
    async with agent_of(section(docker.host)) as agent:
        await healthy(agent, "10.0.0.1")
        docker.hanging.add("web1")
        docker.change("web1", Status="exited")
        await healthy(agent)


async def test_restarts_of_docker_and_of_the_agent(docker: Docker, tmp_path: Path) -> None:
    arguments = ("-server", "-bootstrap", "-node=n1", "-bind=127.0.0.1")
    options = {"arguments": arguments, "data_dir": tmp_path}
    docker.run(web(1), web(2, CHECK_TTL="10m"))
    async with agent_of(section(docker.host), **options) as agent:
        await healthy(agent, "10.0.0.1")
        await docker.stop()
        del docker.containers["web1"]
        docker.run(web(3))
        await agent.http.put("/v1/agent/check/pass/service:n1:web2:80")
        await healthy(agent, "10.0.0.1", "10.0.0.2")
        await docker.start()
        await healthy(agent, "10.0.0.2", "10.0.0.3")
    del docker.containers["web3"]
    docker.run(web(4))
    async with agent_of(section(docker.host), **options) as agent:
        await healthy(agent, "10.0.0.2", "10.0.0.4")


async def test_bad_containers_affect_no_other(
    docker: Docker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine, "TIMEOUT_S", 0.5)
    filed = {"service": {"id": "filed", "name": "web", "address": "10.0.0.0"}}
    docker.hanging.add("web9")
    docker.run(web(9))
    async with agent_of(section(docker.host) | filed, arguments=("-dev", "-node=n1")) as agent:
        await until(lambda: docker._streams)
        docker.run(
            web(2, ID="filed"),
            web(3, ID="n1:web1:80"),
            web(4, **{"A B": "\x85"}),
            web(5, CHECK_HTTP="/\x00 [\n", CHECK_HTTP_METHOD="G T\r\n"),
            web(6, CHECK_TTL="100000h"),
            container("wide", tuple(f"{port}/tcp" for port in range(1, 5000)), NAME="web"),
            container("closed", (), NAME="web"),
            container("odd", NAME="web") | {"NetworkSettings": 1},
            web(1),
        )
        await healthy(agent, "10.0.0.0", "10.0.0.1")
        docker.hanging.clear()
        await healthy(agent, "10.0.0.0", "10.0.0.1", "10.0.0.9")
        assert '"filed": this id is in use' in agent.report("docker")["Errors"][-1]


async def test_the_example(docker: Docker) -> None:
    """Its settings and labels, with a server that redirects the check to a path that fails."""
    services = yaml.safe_load(EXAMPLE.read_text())["services"]
    config = json.loads(services["node4"]["environment"]["CONSUL_LOCAL_CONFIG"])
    config["plugins"]["settings"]["docker"]["host"] = docker.host

    async def redirect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            paths.add((await reader.readuntil(b"\r\n\r\n")).split()[1])
            writer.write(b"HTTP/1.1 302 Found\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    paths: set[bytes] = set()
    async with await asyncio.start_server(redirect, "127.0.0.1") as server:
        answer = container(ports=(f"{server.sockets[0].getsockname()[1]}/tcp",))
        answer["Config"]["Labels"] = services["web"]["labels"]
        docker.run(answer)
        async with agent_of(config) as agent:
            await healthy(agent, "127.0.0.1")
            assert paths == {b"/"}
            server.close()
            await healthy(agent)


async def test_a_reload_applies_new_settings(docker: Docker) -> None:
    docker.run(web(1))
    async with agent_of({}) as agent:
        agent.write_config("docker.json", section(docker.host))
        await healthy(agent, "10.0.0.1")
        agent.write_config("docker.json", section(docker.host, internal=False, address="192.0.2.1"))
        await healthy(agent, "192.0.2.1")
        agent.write_config("docker.json", {})
        await healthy(agent)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"host": "/var/run/docker.sock"}, "host must be like"),
        ({"host": "tcp://docker:99999"}, "host must be like"),
        ({"internal": False, "network": "a"}, "network needs internal"),
        ({"address": "here"}, "'here' does not appear to be"),
        ({"intern": True}, "intern"),
    ],
)
async def test_bad_settings_stop_the_start(settings: Json, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        async with agent_of(section(**{"host": "unix:///docker.sock", **settings})):
            pass
