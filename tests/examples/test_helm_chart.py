"""The Helm chart, with Helm and a real API server. `support.platforms.pods` runs its pods."""

from __future__ import annotations

import asyncio
import base64
import json
import re
import ssl
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import dns.exception
import dns.message
import dns.query
import httpx
import pytest
import yaml
from cryptography import x509

import registry
from support.log_engines.chosen_engine import shared_engine
from support.network.netns import NamespaceNetwork, unavailable_reason
from support.network.tunnels import tunnels
from support.platforms.kube import KubeApiServer, kube_program, running_kube
from support.platforms.pods import Kubelet, Pod
from support.plugins.packages import REPOSITORY

pytestmark = pytest.mark.slow

CHART = REPOSITORY / "examples" / "deploy" / "helm" / "registry"

#: The files of values that the README shows, by name.
DOCUMENTED = dict(
    re.findall(r"```yaml\n# (\w+)\.yaml\n(.*?)```", (CHART / "README.md").read_text(), re.DOTALL)
)
COMBINED = [name for name in DOCUMENTED if name != "open"]


@dataclass(frozen=True)
class Release:
    """The release `registry`, in a namespace of its own that enforces the level `restricted`."""

    kube: KubeApiServer
    namespace: str
    directory: Path

    def helm(self, verb: str, *words: str, values: Sequence[object] = ()) -> str:
        """Run Helm on the release. Raises `HelmFailed`."""
        command = [kube_program("helm"), verb, "registry", f"--namespace={self.namespace}", *words]
        if verb in ("install", "upgrade"):
            command.append("--disable-openapi-validation")  # slow, and the API server is stricter
        if verb != "uninstall":
            command += [str(CHART), "--set=image.repository=example.com/registry"]
        for number, each in enumerate(values):
            (file := self.directory / f"values-{number}.json").write_text(json.dumps(each))
            command.append(f"--values={file}")
        environment = {"HOME": str(self.directory), "KUBECONFIG": str(self.directory / "config")}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise HelmFailed(done.stderr)
        return done.stdout

    def objects(self, *plurals: str) -> list[Any]:
        """The objects of the namespace. A plural may have a group: "apps/v1/deployments"."""
        found = []
        for each in plurals:
            version, _, plural = each.rpartition("/")
            listed = self.kube.call("GET", path_of(version or "v1", self.namespace, plural))
            found += [item | {"kind": listed["kind"][:-4]} for item in listed["items"]]
        return found

    def secrets(self) -> dict[str, dict[str, str]]:
        return {
            each["metadata"]["name"]: {
                key: base64.b64decode(value).decode() for key, value in each["data"].items()
            }
            for each in self.objects("secrets")
            if each["type"] != "helm.sh/release.v1"
        }

    def workloads(self) -> list[Any]:
        kinds = (f"apps/v1/{each}" for each in ("statefulsets", "deployments", "daemonsets"))
        return self.objects("secrets", "configmaps", "services", "batch/v1/jobs", *kinds)


class HelmFailed(Exception):
    pass


def path_of(version: str, namespace: str | None, plural: str) -> str:
    scope = f"/namespaces/{namespace}" if namespace else ""
    return f"{'/api' if version == 'v1' else '/apis'}/{version}{scope}/{plural}"


@pytest.fixture(scope="module")
def kube() -> Iterator[KubeApiServer]:
    kube_program("helm")
    with running_kube() as server:
        yield server


@pytest.fixture
def release(kube: KubeApiServer, tmp_path: Path) -> Release:
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    metadata = {"generateName": "test-", "labels": labels}
    name = kube.call("POST", "/api/v1/namespaces", {"metadata": metadata})["metadata"]["name"]
    kube.create_account(name, "default")  # a controller would create it
    (tmp_path / "config").write_text(json.dumps(kube.kubeconfig()))
    return Release(kube, name, tmp_path)


def documented(*names: str) -> list[Any]:
    return [yaml.safe_load(DOCUMENTED[name]) for name in names]


# The objects


def try_to_create(kube: KubeApiServer, found: Any) -> httpx.Response:
    path = path_of(
        found["apiVersion"], found["metadata"].get("namespace"), f"{found['kind'].lower()}s"
    )
    return kube.admin.post(path, params={"dryRun": "All", "fieldValidation": "Strict"}, json=found)


def pod_of(workload: Any) -> Any:
    """The pod that a controller would create. Only pods are refused for their security."""
    template = workload["spec"]["template"]
    claimed = [
        {"name": each["metadata"]["name"], "persistentVolumeClaim": {"claimName": "claim"}}
        for each in workload["spec"].get("volumeClaimTemplates", ())
    ]
    metadata = {"name": "pod", "namespace": workload["metadata"]["namespace"]}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": template["metadata"] | metadata,
        "spec": template["spec"] | {"volumes": template["spec"]["volumes"] + claimed},
    }


@pytest.mark.parametrize(
    "names", [[], *([name] for name in DOCUMENTED), COMBINED], ids=lambda n: "+".join(n) or "none"
)
def test_the_api_server_accepts_the_documented_values(release: Release, names: list[str]) -> None:
    offline = [] if "gitops" in names else ["--set=secrets.generateOffline=true"]
    rendered = release.helm("template", *offline, values=documented(*names))
    objects = [each for each in yaml.safe_load_all(rendered) if each]
    pods = [pod_of(each) for each in objects if "template" in each.get("spec", ())]
    assert pods
    for each in objects:
        response = try_to_create(release.kube, each)
        assert (response.status_code, response.headers.get("Warning")) == (201, None), response.text
    release.kube.create_account(release.namespace, "registry-server")
    for each in pods:
        response = try_to_create(release.kube, each)
        assert response.status_code == 201, response.text
    pods[0]["spec"]["securityContext"]["runAsUser"] = 0
    assert "violates PodSecurity" in try_to_create(release.kube, pods[0]).text


def test_the_default_tag_is_this_version() -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == registry.__version__


def test_own_secrets_render_the_same_each_time(release: Release) -> None:
    first, second = (release.helm("template", values=documented(*COMBINED)) for _ in range(2))
    assert first == second
    assert "kind: Secret" not in first
    assert "forward . 10.96.0.52 10.96.0.53 10.96.0.54 {" in first


@pytest.mark.parametrize(
    ("setting", "named"),
    [
        ("secrets.generateOffline=false", "set secrets.existingSecret"),
        ("server.replica=3", "'replica' not allowed"),
        ("server.replicas=0", "/server/replicas"),
        ("server.replicas=4", "server.replicas must be odd"),
        ("server.volume.size=10", "/server/volume/size"),
        ("server.extraConfig.encrypt=x", "server.extraConfig.encrypt is managed"),
        ("logEngine=mysql", "/logEngine"),
        ("logEngine=postgres", "postgres.url is required"),
        ("logEngine=postgres,postgres.url=x,server.replicas=1", "at least 2"),
        ("postgres.url=postgresql://db/x", "postgres.url has no effect"),
        ("logEngine=postgres,postgres.url=postgresql://me:pw@db/x", "postgres.passwordSecret"),
        ("client.enabled=true,tls.existingServerSecret=x", "tls.existingClientSecret"),
        ("dns.corednsCustom=true", "needs dns.clusterIPs"),
        ("kubernetes.sync.enabled=true", "kubernetes.sync.namespaces"),
    ],
)
def test_nonsense_is_refused_by_name(release: Release, setting: str, named: str) -> None:
    with pytest.raises(HelmFailed, match=re.escape(named)):
        release.helm("template", "--set=secrets.generateOffline=true", f"--set={setting}")


def test_secrets_survive_upgrades_and_a_new_installation(release: Release) -> None:
    clients = documented("clients")
    notes = release.helm("install", values=clients)
    assert "get service registry-client registry-dns registry-dns-fallback" in notes
    first = release.secrets()
    assert len(first) == 4
    release.helm("upgrade", "--set=image.tag=next,server.replicas=5", values=clients)
    assert release.secrets() == first
    assert len(release.objects("batch/v1/jobs")) == 1

    for change in ("server.replicas=3", "datacenter=dc2", "logEngine=postgres,postgres.url=x"):
        with pytest.raises(HelmFailed, match=f"{change.partition('=')[0]} must "):
            release.helm("upgrade", "--reuse-values", f"--set={change}")

    release.helm("upgrade", "--reuse-values", "--set=tls.extraNames={registry.example.com}")
    renamed = release.secrets()
    assert [name for name in first if renamed[name] != first[name]] == ["registry-server-tls"]
    issued = x509.load_pem_x509_certificate(renamed["registry-server-tls"]["tls.crt"].encode())
    names = issued.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert x509.DNSName("registry.example.com") in names
    authority = x509.load_pem_x509_certificate(first["registry-ca"]["tls.crt"].encode())
    issued.verify_directly_issued_by(authority)

    release.helm("uninstall")
    release.helm("install")
    for name in ("registry-secrets", "registry-ca"):
        assert release.secrets()[name] == first[name]

    release.kube.call("DELETE", path_of("v1", release.namespace, "secrets/registry-secrets"))
    with pytest.raises(HelmFailed, match="registry-secrets is missing"):
        release.helm("upgrade")


# The pods


@dataclass(frozen=True)
class Installed:
    """A release with a kubelet, and the requests of an application that knows its secrets."""

    release: Release
    kubelet: Kubelet
    secrets: dict[str, dict[str, str]]

    def start_servers(self, suffixes: str, kind: str = "StatefulSet") -> list[Pod]:
        names = (f"registry-server-{each}" for each in suffixes)
        return [self.kubelet.start(kind, "registry-server", name) for name in names]

    def start_job(self) -> Pod:
        (job,) = self.release.objects("batch/v1/jobs")
        return self.kubelet.start("Job", job["metadata"]["name"], "tokens")

    def finish_job(self, pod: Pod) -> None:
        self.kubelet.wait_for(lambda: pod.process.poll() is not None, "the end of the Job")
        assert pod.process.returncode == 0, pod.log_path.read_text()
        self.kubelet.kill(pod)

    def start_cluster(self, kind: str = "StatefulSet") -> list[Pod]:
        """Start the Job and three servers at once, and wait for them."""
        job, servers = self.start_job(), self.start_servers("012", kind)
        self.kubelet.wait_until_ready(*servers)
        self.finish_job(job)
        return servers

    def call(self, pod: Pod, line: str, token: str = "management-token", body: Any = None) -> Any:
        """Send "METHOD PATH" to a pod, which must have a certificate for its Service."""
        trust = ssl.create_default_context(cadata=self.secrets["registry-server-tls"]["ca.crt"])
        service = "registry-client" if "client" in pod.name else "registry"
        method, path = line.split()
        with httpx.Client(verify=trust, trust_env=False, timeout=60) as client:
            return self.kubelet.in_network(
                client.request,
                method,
                f"https://{pod.host.address}:8501{path}",
                json=body,
                headers={"X-Consul-Token": self.secrets["registry-secrets"].get(token, "")},
                extensions={"sni_hostname": f"{service}.{self.release.namespace}.svc"},
            )

    def wait_for_address(self, pod: Pod, name: str, address: str) -> None:
        def is_answered() -> bool:
            question = dns.message.make_query(name, "A")
            try:
                reply = self.kubelet.in_network(dns.query.udp, question, pod.host.address, 5, 8600)
            except dns.exception.Timeout:
                return False
            return [str(each) for records in reply.answer for each in records] == [address]

        self.kubelet.wait_for(is_answered, f"{name} at {pod.name}")

    def wait_for_voters(self, servers: Sequence[Pod]) -> None:
        """Wait until these pods are ready, and the only peers, at their present addresses."""
        wanted = {(pod.name, f"{pod.host.address}:8300", True) for pod in servers}

        def are_voters() -> bool:
            found = self.call(servers[0], "GET /v1/operator/raft/configuration")
            peers = found.json()["Servers"] if found.is_success else ()
            return {(each["Node"], each["Address"], each["Voter"]) for each in peers} == wanted

        self.kubelet.wait_until_ready(*servers)
        self.kubelet.wait_for(are_voters, "the voters")


async def install_and_run(
    drill: Callable[[Installed], None],
    release: Release,
    values: Sequence[object],
    *,
    port: int = 0,
    pods_max: int = 5,
) -> None:
    """Install the chart, and run the drill. The pods reach this `port` of the machine."""
    if reason := unavailable_reason():
        pytest.skip(reason)
    release.helm("install", values=values)
    with NamespaceNetwork(pods_max + 1, seed=0) as network:
        async with tunnels(network.hosts[1:] if port else (), port):
            kubelet = Kubelet(release.directory, network, release.kube, release.workloads())
            with closing(kubelet):
                await asyncio.to_thread(drill, Installed(release, kubelet, release.secrets()))


def assert_is_secured(chart: Installed, server: Pod, client: Pod) -> None:
    for pod in (server, client):
        assert chart.call(pod, "PUT /v1/kv/a", token="").status_code == 403
        with pytest.raises(httpx.ConnectError):
            chart.kubelet.in_network(httpx.get, f"http://{pod.host.address}:8500", trust_env=False)
        found = chart.call(pod, "GET /v1/agent/self").json()
        assert found["Stats"]["serf_lan"]["encrypted"] == "true"
        checks = ("VerifyIncomingRPC", "VerifyOutgoing", "VerifyServerHostname")
        assert all(found["DebugConfig"][each] for each in checks)
    management = chart.secrets["registry-secrets"]["management-token"]
    assert management not in str(client.environment)
    register = "PUT /v1/catalog/register"
    for token in ("client-token", "dns-token"):
        node = {"Node": server.name, "Address": "192.0.2.1"}
        assert chart.call(server, register, token, node).status_code == 403
    for token in ("server-token", "client-token", "dns-token"):
        service = {"Node": client.name, "SkipNodeUpdate": True, "Service": {"Service": "x"}}
        assert chart.call(server, register, token, service).status_code == 403
        assert chart.call(server, "GET /v1/kv/a", token).status_code == 403


def form_a_cluster_and_lose_it(chart: Installed) -> None:
    kubelet = chart.kubelet
    client = kubelet.start("DaemonSet", "registry-client", "registry-client-x7k2p")
    first, *others = chart.start_cluster()
    kubelet.wait_until_ready(client)
    assert_is_secured(chart, first, client)
    first.run("registry", "kv", "put", "-secret", "password", "hunter2")
    web = {"Name": "web", "Address": "192.0.2.7"}
    assert chart.call(client, "PUT /v1/agent/service/register", body=web).is_success
    for pod in (first, client):
        chart.wait_for_address(pod, "web.service.consul", "192.0.2.7")

    def have_meta() -> bool:  # only an agent with a good token can write it
        nodes = chart.call(client, "GET /v1/catalog/nodes?node-meta=kubernetes-node:node")
        return nodes.is_success and len(nodes.json()) == 4

    kubelet.wait_for(have_meta, "the agents have written their nodes")

    # The next revision's Job changes nothing.
    before = chart.call(first, "GET /v1/acl/tokens").json()
    chart.finish_job(chart.start_job())
    assert chart.call(first, "GET /v1/acl/tokens").json() == before

    # Without a quorum the last server is alive but not ready, and DNS goes on.
    for pod in others:
        kubelet.kill(pod)
    kubelet.wait_for(lambda: not kubelet.probe(first, "readiness"), "an unready server")
    kubelet.wait_for(lambda: kubelet.probe(first, "liveness"), "a live server")
    chart.wait_for_address(first, "web.service.consul", "192.0.2.7")
    kubelet.kill(first)
    kubelet.wait_for(lambda: kubelet.probe(client, "readiness"), "a ready client")
    chart.wait_for_address(client, "web.service.consul", "192.0.2.7")


def update_and_move_servers(chart: Installed) -> None:
    kubelet = chart.kubelet
    client = kubelet.start("DaemonSet", "registry-client", "registry-client-x7k2p")
    servers = chart.start_cluster()
    servers[0].run("registry", "kv", "put", "-secret", "password", "hunter2")

    # A rolling update. As soon as a server is ready, the next one may stop.
    for number in (2, 1, 0):
        kubelet.delete(servers[number])
        (servers[number],) = chart.start_servers(str(number))
        kubelet.wait_until_ready(servers[number])
        question = f"GET /v1/operator/ok-to-stop?node={servers[number - 1].name}"
        assert chart.call(servers[number], question).is_success

    # Beside a dead server, the hook waits until that is back.
    kubelet.kill(servers[0])
    with servers[2].spawn(*servers[2].pre_stop) as hook:
        refusals = (line for line in hook.stdout if line.startswith("No, do not stop"))
        assert next(refusals) == next(refusals)
        (servers[0],) = chart.start_servers("0")
        assert "Yes" in hook.stdout.read()

    # All servers return at new addresses.
    for pod in servers:
        kubelet.kill(pod)
    servers = chart.start_servers("012")
    chart.wait_for_voters(servers)
    read = "GET /v1/kv/password?raw"
    kubelet.wait_for(lambda: chart.call(client, read).text == "hunter2", "the client's read")


@pytest.mark.parametrize(
    "drill",
    [form_a_cluster_and_lose_it, pytest.param(update_and_move_servers, marks=pytest.mark.campaign)],
)
async def test_with_volumes_and_a_client(
    release: Release, drill: Callable[[Installed], None]
) -> None:
    await install_and_run(drill, release, documented("clients"))


def form_a_cluster(chart: Installed) -> list[Pod]:
    first, *others = chart.start_cluster("Deployment")
    assert chart.call(first, "GET /v1/operator/log").json()["Engine"] == "postgres"
    assert chart.call(first, "PUT /v1/kv/kept", token="").status_code == 403
    assert chart.call(first, "PUT /v1/kv/kept", body=1).is_success
    chart.wait_for_address(first, f"{first.name}.node.consul", first.host.address)
    return [first, *others]


def replace_servers(chart: Installed) -> None:
    kubelet = chart.kubelet
    servers = form_a_cluster(chart)

    # A step of a rolling update. A Deployment does not wait for the end of a terminating pod.
    servers += chart.start_servers("a", "Deployment")
    kubelet.delete(servers.pop(0))
    chart.wait_for_voters(servers)

    # The loss of one pod.
    kubelet.kill(servers.pop(0))
    servers += chart.start_servers("b", "Deployment")
    chart.wait_for_voters(servers)

    # The loss of all pods.
    for pod in servers:
        kubelet.kill(pod)
    servers = chart.start_servers("cde", "Deployment")
    chart.wait_for_voters(servers)

    # All pods are deleted at once, and their replacements join before they stop.
    former, servers = servers, chart.start_servers("fgh", "Deployment")
    peers = "GET /v1/status/peers"
    kubelet.wait_for(lambda: len(chart.call(former[0], peers).json()) > 3, "a new peer")
    kubelet.delete(*former)
    chart.wait_for_voters(servers)
    assert chart.call(servers[0], "GET /v1/kv/kept?raw").text == "1"


@pytest.mark.parametrize(
    "drill", [form_a_cluster, pytest.param(replace_servers, marks=pytest.mark.campaign)]
)
async def test_on_postgres(release: Release, drill: Callable[[Installed], None]) -> None:
    database = shared_engine("postgres").server
    secret = {"metadata": {"name": "db-app"}, "stringData": {"password": database.password}}
    release.kube.call("POST", path_of("v1", release.namespace, "secrets"), secret)
    url = database.url.replace(f":{database.password}", "")
    # Other tests share the database.
    ours = {"datacenter": release.namespace, "postgres": {"url": url, "caSecret": {"name": ""}}}
    values = [*documented("postgres"), ours]
    await install_and_run(drill, release, values, port=database.port, pods_max=6)


def mirror_and_log_in(chart: Installed) -> None:
    kube, namespace = chart.release.kube, chart.release.namespace
    job, (server,) = chart.start_job(), chart.start_servers("0")
    chart.kubelet.wait_until_ready(server)
    chart.finish_job(job)
    service = {"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}}
    endpoints = {
        "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"port": 80}],
        "endpoints": [{"addresses": ["192.0.2.7"], "conditions": {"ready": True}}],
    }
    kube.call("POST", path_of("v1", "default", "services"), service)
    kube.call("POST", path_of("discovery.k8s.io/v1", "default", "endpointslices"), endpoints)
    chart.wait_for_address(server, "web-default.service.consul", "192.0.2.7")

    method = {"Name": "pods", "Type": "kubernetes"}
    rule = {"AuthMethod": "pods", "BindType": "service", "BindName": "${serviceaccount.name}"}
    assert chart.call(server, "PUT /v1/acl/auth-method", body=method).is_success
    assert chart.call(server, "PUT /v1/acl/binding-rule", body=rule).is_success
    login = {"AuthMethod": "pods", "BearerToken": kube.token(namespace, "default")}
    token = chart.call(server, "POST /v1/acl/login", "", login).json()
    assert token["ServiceIdentities"] == [{"ServiceName": "default"}]


async def test_one_server_uses_its_service_account(release: Release) -> None:
    values = [*documented("kubernetes"), {"server": {"replicas": 1}}]
    port = httpx.URL(release.kube.url).port
    await install_and_run(mirror_and_log_in, release, values, port=port, pods_max=2)
