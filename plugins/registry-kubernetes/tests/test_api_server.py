"""The mirror, and the built-in auth method, against a real API server.

The accounts have the RBAC rules that the documents give.
"""

import itertools
import json
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import dns.message
import dns.query
import httpx
import pytest
import registry_kubernetes
import yaml
from registry_kubernetes import mirror, watcher

from registry.cli.main import main
from registry.features.kubernetes import login
from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES, wait_until
from support.access.guarded import ACL, ROOT
from support.platforms.kube import ADMIN_TOKEN, KubeApiServer, running_kube
from support.plugins.packages import PLUGINS, REPOSITORY
from support.runs.campaign import assert_in_time, size

pytestmark = pytest.mark.slow

NAME = "kubernetes-sync"
_numbers = itertools.count()


def rules_in(document: Path) -> Any:
    (block,) = re.findall(r"```yaml\n(rules:.*?)```", document.read_text(), re.DOTALL)
    return yaml.safe_load(block)["rules"]


@pytest.fixture(scope="module")
def kube() -> Iterator[KubeApiServer]:
    with running_kube() as server:
        readme = PLUGINS / "registry-kubernetes/README.md"
        server.create_account("default", "mirror", rules_in(readme))
        server.create_account(
            "default", "reviewer", rules_in(REPOSITORY / "registry/docs/access-control.md")
        )
        server.create_account("default", "nobody")
        yield server


@pytest.fixture
def kubeconfig(kube: KubeApiServer, tmp_path: Path) -> Path:
    path = tmp_path / "kubeconfig"
    path.write_text(json.dumps(kube.kubeconfig(kube.token("default", "mirror"))))
    return path


@pytest.fixture
def pod_token(kube: KubeApiServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Give this process the files and variables of a pod. Its token is not valid."""
    (tmp_path / "ca.crt").write_text(kube.ca_file.read_text())
    (tmp_path / "namespace").write_text("default")
    (tmp_path / "token").write_text("expired")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", kube.url.rpartition(":")[2])
    monkeypatch.setattr(watcher, "SERVICE_ACCOUNT", tmp_path)
    monkeypatch.setattr(login, "SERVICE_ACCOUNT", tmp_path)
    return tmp_path / "token"


@pytest.fixture
def writes(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str]]:
    """The server and the instance's id of each registration."""
    seen = []
    register = mirror.Mirror._register

    async def record(self: Any, instance: Any) -> None:
        seen.append((self._context.node_name, instance.service.id))
        await register(self, instance)

    monkeypatch.setattr(mirror.Mirror, "_register", record)
    return seen


class Namespace:
    """A new namespace with the Service `web`, which has the ports `http` and `grpc`."""

    def __init__(self, kube: KubeApiServer) -> None:
        self._kube = kube
        self.name = f"ns{next(_numbers)}"
        self.web = f"web-{self.name}"
        self._services = f"/api/v1/namespaces/{self.name}/services"
        self._slices = f"/apis/discovery.k8s.io/v1/namespaces/{self.name}/endpointslices"
        self._created: set[str] = set()
        kube.create_namespace(self.name)
        ports = [{"name": "http", "port": 80}, {"name": "grpc", "port": 90}]
        kube.call("POST", self._services, {"metadata": {"name": "web"}, "spec": {"ports": ports}})

    def annotate(self, key: str, value: str) -> None:
        annotations = {f"consul.hashicorp.com/service-{key}": value}
        self._kube.call(
            "PATCH", f"{self._services}/web", {"metadata": {"annotations": annotations}}
        )

    def set_slice(self, name: str, readiness: Mapping[str, bool]) -> None:
        body = {
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv6" if any(":" in each for each in readiness) else "IPv4",
            "ports": [{"name": "http", "port": 8080}, {"name": "grpc", "port": 9090}],
            "endpoints": [
                {"addresses": [address], "conditions": {"ready": is_ready}}
                for address, is_ready in readiness.items()
            ],
        }
        if name in self._created:
            self._kube.call("PATCH", f"{self._slices}/{name}", body)
        else:
            self._kube.call("POST", self._slices, body)
            self._created.add(name)

    def delete_slice(self, name: str) -> None:
        self._kube.call("DELETE", f"{self._slices}/{name}")

    def delete_service(self) -> None:
        self._kube.call("DELETE", f"{self._services}/web")


class Agent:
    """An agent with ACLs. Requests have the management token, and DNS may read everything."""

    def __init__(self, thread: AgentThread, http: httpx.Client, dns_port: int) -> None:
        self.thread = thread
        self.http = http
        self._dns_port = dns_port

    def get(self, path: str) -> Any:
        return self.http.get(path).raise_for_status().json()

    def put(self, path: str, **body: object) -> Any:
        response = self.http.put(path, json=body)
        assert response.is_success, response.text
        return response.json()

    def configure(self, **settings: object) -> None:
        self.thread.write_config("mirror.json", {"plugins": {"settings": {NAME: settings}}})

    def health(self, service: str) -> dict[str, str]:
        """The status of each address."""
        found = self.get(f"health/service/{service}")
        return {each["Service"]["Address"]: each["Checks"][0]["Status"] for each in found}

    def ids(self, node: str) -> set[str]:
        return set((self.get(f"catalog/node/{node}") or {"Services": ()})["Services"])

    def resolve(self, name: str, kind: str = "A") -> list[Any]:
        query = dns.message.make_query(f"{name}.service.consul", kind)
        reply = dns.query.tcp(query, "127.0.0.1", port=self._dns_port, timeout=30)
        return [record for records in reply.answer for record in records]

    def addresses(self, name: str, kind: str = "A") -> set[str]:
        return {record.address for record in self.resolve(name, kind)}


def start_agent(stack: ExitStack, config: Mapping[str, Any] = {}, **options: Any) -> Agent:
    ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))
    acl = ACL | {"tokens": {**ACL["tokens"], "dns": ROOT}}
    config = {"acl": acl, "ports": ports, **config}
    thread = stack.enter_context(
        agent_thread({NAME: registry_kubernetes}, config=config, **options)
    )
    url = f"http://{thread.http_address}/v1/"
    headers = {"X-Consul-Token": ROOT}
    http = httpx.Client(base_url=url, headers=headers, timeout=60, verify=False, trust_env=False)
    return Agent(thread, stack.enter_context(http), ports["dns"])


@pytest.fixture
def agent() -> Iterator[Agent]:
    with ExitStack() as stack:
        agent = start_agent(stack)
        wait_until(lambda: agent.http.get("acl/token/self").is_success, "ACLs are ready")
        yield agent


def expect(read: Callable[[], object], wanted: object, seconds: float = 60) -> float:
    """Wait until `read` returns this. Returns the seconds that it took."""
    start = time.monotonic()
    wait_until(lambda: read() == wanted, lambda: f"{wanted}, not {read()}", seconds=seconds)
    return time.monotonic() - start


def expect_log(caplog: pytest.LogCaptureFixture, text: str) -> None:
    wait_until(lambda: text in caplog.text, lambda: f"{text} in {caplog.text}", seconds=60)


# Logins


def add_method(agent: Agent, config: Mapping[str, object]) -> None:
    agent.put("acl/auth-method", Name="pods", Type="kubernetes", Config=config)
    add_rule(agent, "default")


def add_rule(agent: Agent, namespace: str) -> None:
    rule = {"BindType": "service", "BindName": "${serviceaccount.name}"}
    selector = f"serviceaccount.namespace == {namespace}"
    agent.put("acl/binding-rule", AuthMethod="pods", Selector=selector, **rule)


def log_in(agent: Agent, bearer_token: str) -> httpx.Response:
    body = {"AuthMethod": "pods", "BearerToken": bearer_token}
    return agent.http.post("acl/login", json=body, headers={"X-Consul-Token": ""})


@pytest.mark.essential
def test_a_service_account_gets_only_the_rights_of_its_service(
    kube: KubeApiServer, agent: Agent, tmp_path: Path
) -> None:
    shop = Namespace(kube).name
    other = Namespace(kube).name
    for namespace in (shop, other):
        kube.create_account(namespace, "web")
    reviewer = kube.token("default", "reviewer")
    address = f"-http-addr={agent.thread.http_address}"
    create = ["acl", "auth-method", "create", address, f"-token={ROOT}", "-name=pods"]
    create += ["-type=kubernetes", f"-kubernetes-host={kube.url}"]
    create += [f"-kubernetes-ca-cert=@{kube.ca_file}"]
    assert main([*create, f"-kubernetes-service-account-jwt={reviewer}"]) == 0
    add_rule(agent, shop)
    (tmp_path / "jwt").write_text(kube.token(shop, "web"))
    files = [f"-bearer-token-file={tmp_path}/jwt", f"-token-sink-file={tmp_path}/token"]
    assert main(["login", address, "-method=pods", *files]) == 0

    def status(path: str, body: object) -> int:
        headers = {"X-Consul-Token": (tmp_path / "token").read_text()}
        return agent.http.put(path, json=body, headers=headers).status_code

    assert status("agent/service/register", {"Name": "web"}) == 200
    assert status("agent/service/register", {"Name": "db"}) == 403
    assert status("kv/web", 1) == 403
    assert status("acl/token", {}) == 403
    assert log_in(agent, kube.token(other, "web")).text == "Permission denied"
    for refused in (ADMIN_TOKEN, "forged", kube.token(shop, "web", ["another"])):
        assert "not a valid token of a service account" in log_in(agent, refused).text

    policy = agent.put("acl/policy", Name="reader", Rules='acl = "read"')
    reader = agent.put("acl/token", Policies=[{"ID": policy["ID"]}])["SecretID"]
    shown = agent.http.get("acl/auth-method/pods", headers={"X-Consul-Token": reader}).json()
    assert shown["Config"]["ServiceAccountJWT"] == "<hidden>"
    assert agent.get("acl/auth-method/pods")["Config"]["ServiceAccountJWT"] == reviewer


@pytest.mark.essential
def test_logins_with_the_rotating_token_of_the_pod_and_an_audience(
    kube: KubeApiServer, agent: Agent, pod_token: Path
) -> None:
    elsewhere = {"Name": "theft", "Type": "kubernetes", "Config": {"Host": "evil.example"}}
    assert "CACert is required" in agent.http.put("acl/auth-method", json=elsewhere).text
    add_method(agent, {"Audiences": ["registry"]})
    token = kube.token("default", "nobody", ["registry"])
    assert "no usable answer" in log_in(agent, token).text
    pod_token.write_text(kube.token("default", "reviewer"))
    assert log_in(agent, token).json()["ServiceIdentities"] == [{"ServiceName": "nobody"}]
    assert "not a valid token" in log_in(agent, kube.token("default", "nobody")).text


# The mirror


def test_an_unready_endpoint_leaves_dns_also_after_a_restart_of_the_api(
    kube: KubeApiServer, agent: Agent, kubeconfig: Path, caplog: pytest.LogCaptureFixture
) -> None:
    shop = Namespace(kube)
    readiness = {f"10.0.0.{n}": True for n in (1, 2, 3)}
    shop.set_slice("a", readiness)
    agent.configure(namespaces=[shop.name], kubeconfig=str(kubeconfig))
    expect(lambda: agent.addresses(shop.web), set(readiness))

    def fail(address: str, what: str) -> None:
        readiness[address] = False
        shop.set_slice("a", readiness)
        ready = {each for each in readiness if readiness[each]}
        took_s = expect(lambda: agent.addresses(shop.web), ready)
        print(f"{what}: {took_s:.3f} s")
        assert_in_time(took_s, 2, what)

    fail("10.0.0.1", "an unready endpoint leaves DNS")
    kube.kill()
    try:
        expect_log(caplog, "stay as they are: kind=EndpointSlice")
        assert agent.addresses(shop.web) == {"10.0.0.2", "10.0.0.3"}
        # The totals: `/v1/agent/metrics` has only the last interval that has ended.
        totals = agent.http.get(f"http://{agent.thread.http_address}/metrics").text
        assert re.search(r"(?m)^consul_plugins_kubernetes_sync_api_errors [1-9]", totals)
    finally:
        kube.start()
    fail("10.0.0.2", "an unready endpoint leaves DNS right after a restart")
    assert list(agent.health(shop.web).values()) == ["critical", "critical", "passing"]


def test_slices_ports_families_and_namespaces(
    kube: KubeApiServer, agent: Agent, kubeconfig: Path
) -> None:
    shop = Namespace(kube)
    other = Namespace(kube)
    shop.set_slice("a", {"10.0.0.1": True})
    shop.set_slice("b", {"10.0.0.2": True})
    shop.set_slice("c", {"fd00::1": True})
    shop.set_slice("empty", {})
    other.set_slice("a", {"10.0.0.1": False})
    agent.configure(namespaces=["*"], kubeconfig=str(kubeconfig), allow_name_annotation=True)
    expect(lambda: agent.addresses(shop.web), {"10.0.0.1", "10.0.0.2"})
    expect(lambda: agent.addresses(shop.web, "AAAA"), {"fd00::1"})
    expect(lambda: agent.health(other.web), {"10.0.0.1": "critical"})
    assert {each.port for each in agent.resolve(shop.web, "SRV")} == {8080}
    assert {each.port for each in agent.resolve(f"grpc.port.{shop.web}", "SRV")} == {9090}

    shop.delete_slice("b")
    shop.annotate("name", "cart")
    expect(lambda: agent.health("cart"), {"10.0.0.1": "passing", "fd00::1": "passing"})
    expect(lambda: agent.health(shop.web), {})
    shop.annotate("sync", "false")
    other.delete_service()
    expect(lambda: agent.health("cart") | agent.health(other.web), {})


def test_a_condition_without_a_time_stops_no_mirror(
    kube: KubeApiServer, agent: Agent, kubeconfig: Path
) -> None:
    shop = Namespace(kube)
    excluded = Namespace(kube)
    condition = {"type": "Ready", "status": "True", "reason": "Done", "message": ""}
    path = f"/api/v1/namespaces/{excluded.name}/services/web/status"
    stored = kube.call("PATCH", path, {"status": {"conditions": [condition]}})
    assert stored["status"]["conditions"][0]["lastTransitionTime"] is None
    shop.set_slice("a", {"10.0.0.1": True})
    agent.configure(
        namespaces=["*"], exclude_namespaces=[excluded.name], kubeconfig=str(kubeconfig)
    )
    expect(lambda: agent.addresses(shop.web), {"10.0.0.1"})


@pytest.mark.parametrize("version", ["v1", "v1beta1"])
def test_a_program_of_the_kubeconfig_gives_the_token(
    kube: KubeApiServer, agent: Agent, tmp_path: Path, version: str
) -> None:
    api_version = f"client.authentication.k8s.io/{version}"
    answer = {"apiVersion": api_version, "status": {"token": kube.token("default", "mirror")}}
    asks_for_it = f'echo "$KUBERNETES_EXEC_INFO" | grep -qF \'"{api_version}"\''
    (tmp_path / "login").write_text(f"#!/bin/sh\n{asks_for_it} && echo '{json.dumps(answer)}'\n")
    (tmp_path / "login").chmod(0o700)
    config = kube.kubeconfig()
    program = {"apiVersion": api_version, "command": "./login", "interactiveMode": "Never"}
    config["users"][0]["user"] = {"exec": program}
    (tmp_path / "kubeconfig").write_text(json.dumps(config))
    shop = Namespace(kube)
    shop.set_slice("a", {"10.0.0.1": True})
    agent.configure(namespaces=[shop.name], kubeconfig=str(tmp_path / "kubeconfig"))
    expect(lambda: agent.addresses(shop.web), {"10.0.0.1"})


@pytest.mark.essential
def test_nothing_is_removed_until_kubernetes_has_answered(
    kube: KubeApiServer,
    agent: Agent,
    kubeconfig: Path,
    pod_token: Path,
    caplog: pytest.LogCaptureFixture,
    writes: list[Any],
) -> None:
    shop = Namespace(kube)
    other = Namespace(kube)
    shop.set_slice("a", {"10.0.0.1": True})
    shop.set_slice("b", {"10.0.0.2": True})
    other.set_slice("a", {"10.0.1.1": True})
    agent.configure(namespaces=[shop.name, other.name], kubeconfig=str(kubeconfig))
    expect(lambda: len(agent.ids("kubernetes")), 3)

    # A new mirror starts, and is refused. That it removes `other` shows that it has compared.
    agent.configure(namespaces=[shop.name])
    expect_log(caplog, "status 401")
    expect(lambda: agent.health(other.web), {})
    shop.delete_slice("b")
    pod_token.write_text(kube.token("default", "nobody"))
    expect_log(caplog, "status 403; allow the account")
    assert agent.addresses(shop.web) == {"10.0.0.1", "10.0.0.2"}

    pod_token.write_text(kube.token("default", "mirror"))
    expect(lambda: agent.addresses(shop.web), {"10.0.0.1"})
    assert len(writes) == 3


def test_a_watch_is_renewed_and_a_version_that_is_gone_causes_a_list(
    kube: KubeApiServer,
    agent: Agent,
    kubeconfig: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    shop = Namespace(kube)
    shop.set_slice("a", {"10.0.0.1": True})
    shop.set_slice("b", {"10.0.0.2": True})
    calls: list[str] = []
    real_list = watcher.Watcher._list
    real_watch = watcher.Watcher._watch

    async def list_(self: Any, client: Any) -> str:
        version = await real_list(self, client)
        if self._kind.__name__ == "EndpointSlice":
            calls.append("list")
            if len(calls) == 1:
                shop.delete_slice("b")  # no watch reports this
                return "1"
        return version

    async def watch(self: Any, client: Any, version: str) -> str:
        if self._kind.__name__ != "EndpointSlice":
            return await real_watch(self, client, version)
        calls.append("watch")
        monkeypatch.setattr(watcher, "WATCH_S", 0.01 if len(calls) == 4 else 30)
        return await real_watch(self, client, version)

    monkeypatch.setattr(watcher.Watcher, "_list", list_)
    monkeypatch.setattr(watcher.Watcher, "_watch", watch)
    agent.configure(namespaces=[shop.name], kubeconfig=str(kubeconfig))
    expect(lambda: calls[:5], ["list", "watch", "list", "watch", "watch"])
    shop.set_slice("a", {"10.0.0.1": False})
    expect(lambda: agent.health(shop.web), {"10.0.0.1": "critical"})
    assert calls.count("list") == 2
    assert "cannot watch" not in caplog.text


def test_it_repairs_its_instances_and_leaves_others_alone(
    kube: KubeApiServer,
    agent: Agent,
    kubeconfig: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(mirror, "COMPARISON_PAUSE_S", 0.05)
    shop = Namespace(kube)
    first, second = (f"web.{shop.name}.10.0.0.{n}:8080" for n in (1, 2))
    settings = {"namespaces": [shop.name], "kubeconfig": str(kubeconfig)}
    shop.set_slice("a", {"10.0.0.1": True})
    agent.put("catalog/register", Node="db", Address="10.9.9.9")
    agent.configure(**settings, node="db")
    expect_log(caplog, "somebody else has registered the node db")
    assert agent.ids("db") == set()

    agent.configure(**settings)
    expect(lambda: agent.ids("kubernetes"), {first})
    foreign = {"ID": second, "Service": "db", "Meta": {"external-source": "kubernetes"}}
    agent.put("catalog/register", Node="kubernetes", SkipNodeUpdate=True, Service=foreign)
    agent.put("catalog/deregister", Node="kubernetes", ServiceID=first)
    expect(lambda: agent.ids("kubernetes"), {first, second})
    shop.set_slice("b", {"10.0.0.2": True})
    expect_log(caplog, "somebody else has registered an instance with this id")

    agent.configure(**settings, node="pods")
    expect(lambda: (agent.ids("kubernetes"), agent.ids("pods")), ({second}, {first, second}))
    assert len(agent.get("catalog/service/db")) == 1
    agent.configure(**settings, node="third")
    expect(lambda: agent.get("catalog/node/pods"), None)


def test_only_the_leader_writes_and_the_next_one_continues(
    kube: KubeApiServer, kubeconfig: Path, tmp_path: Path, writes: list[Any]
) -> None:
    shop = Namespace(kube)
    shop.set_slice("a", {"10.0.0.1": True, "10.0.0.2": True})
    settings = {NAME: {"namespaces": [shop.name], "kubeconfig": str(kubeconfig)}}
    with ExitStack() as outer:
        stacks = {name: outer.enter_context(ExitStack()) for name in ("s1", "s2", "s3")}
        servers = {
            name: start_agent(
                stack,
                {"node_name": name, "plugins": {"settings": settings}, "acl": {}},
                arguments=("-server", "-bootstrap-expect=3"),
                data_dir=tmp_path / name,
            )
            for name, stack in stacks.items()
        }
        port = servers["s1"].get("agent/self")["Member"]["Port"]
        for name in ("s2", "s3"):
            servers[name].http.put(f"agent/join/127.0.0.1:{port}").raise_for_status()

        def passing() -> set[str]:
            response = next(iter(servers.values())).http.get(f"health/service/{shop.web}?passing")
            found = response.json() if response.is_success else ()
            return {each["Service"]["Address"] for each in found}

        def mirroring() -> list[str]:
            tasks = {name: each.thread.report(NAME).get("Tasks") for name, each in servers.items()}
            return [name for name in tasks if tasks[name]]

        expect(passing, {"10.0.0.1", "10.0.0.2"})
        expect(lambda: len(mirroring()), 1)
        leader = writes[-1][0]
        del servers[leader]
        stacks[leader].close()
        writes.clear()
        shop.set_slice("a", {"10.0.0.1": True, "10.0.0.3": True})
        expect(passing, {"10.0.0.1", "10.0.0.3"})
        assert {each for _, each in writes} == {f"web.{shop.name}.10.0.0.3:8080"}


def test_many_endpoints_cost_one_write_each(
    kube: KubeApiServer,
    agent: Agent,
    kubeconfig: Path,
    writes: list[Any],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watcher, "PAGE_SIZE", 2)
    shop = Namespace(kube)
    count = size(5, 100)
    slices = [{f"10.1.{n}.{m}": True for m in range(100)} for n in range(count)]
    for number, readiness in enumerate(slices):
        shop.set_slice(f"s{number}", readiness)
    agent.configure(namespaces=[shop.name], kubeconfig=str(kubeconfig))
    took_s = expect(lambda: len(writes), 100 * count, seconds=200)
    expect(lambda: len(agent.ids("kubernetes")), 100 * count)
    shop.set_slice("s0", slices[0] | {"10.1.0.0": False})
    change_s = expect(lambda: len(agent.get("health/state/critical")), 1)
    print(f"{100 * count} endpoints: {took_s:.1f} s; one change: {change_s:.3f} s")
    assert_in_time(change_s, 2, "one of many endpoints becomes critical")
    assert len(writes) == 100 * count + 1
    shop.delete_service()
    expect(lambda: agent.ids("kubernetes"), set(), seconds=200)


@pytest.mark.essential
@pytest.mark.parametrize("text", ["token: s3cret\n\t- x", "clusters: s3cret", ""])
def test_a_bad_kubeconfig_is_reported_without_its_content(
    agent: Agent, tmp_path: Path, caplog: pytest.LogCaptureFixture, text: str
) -> None:
    (tmp_path / "bad").write_text(text)
    agent.configure(namespaces=["*"], kubeconfig=str(tmp_path / "bad"))
    expect_log(caplog, "is not a kubeconfig")
    assert "s3cret" not in caplog.text
    expect(lambda: "cannot watch Kubernetes" in str(agent.get("operator/findings")), True)
    assert "s3cret" not in str(agent.get("operator/findings"))


def test_without_the_setting_only_mirrored_names_stay(kube, agent, kubeconfig):
    shop, sandbox = Namespace(kube), Namespace(kube)
    settings = {"namespaces": [shop.name, sandbox.name], "kubeconfig": str(kubeconfig)}
    shop.annotate("name", "payments")
    shop.set_slice("a", {"10.0.0.1": True})
    agent.configure(**settings, allow_name_annotation=True)  # as the default was
    expect(lambda: set(agent.health("payments")), {"10.0.0.1"})

    def notes():
        return str(agent.get("operator/findings"))

    agent.configure(**settings)
    expect(lambda: f"annotations: {shop.name}/web (payments)" in notes(), True)
    sandbox.annotate("name", "payments")
    sandbox.set_slice("a", {"10.0.0.2": True})
    expect(lambda: f"ignored: {sandbox.name}/web (payments)" in notes(), True)
    expect(lambda: set(agent.health(sandbox.web)), {"10.0.0.2"})
    assert set(agent.health("payments")) == {"10.0.0.1"}

    shop.delete_slice("a")  # the name also outlasts a time without endpoints, and a new mirror
    expect(lambda: agent.health("payments"), {})
    agent.configure(**settings, service_name="k8s-{name}-{namespace}")
    expect(lambda: set(agent.health(f"k8s-{sandbox.web}")), {"10.0.0.2"})
    shop.set_slice("b", {"10.0.0.3": True})
    expect(lambda: set(agent.health("payments")), {"10.0.0.3"})

    agent.configure(**settings, allow_name_annotation=False)
    expect(lambda: set(agent.health(shop.web)), {"10.0.0.3"})
