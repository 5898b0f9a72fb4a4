"""The Helm chart, with Helm and a real API server. `support.platforms.pods` runs its pods."""

import asyncio
import base64
import json
import re
import ssl
import subprocess
import tempfile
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

from registry.cli.container import command_line
from registry.config.flags import parse_agent_flags
from registry.config.loader import examine_flags
from registry.config.protections import Protections, lost_protections
from registry.testing.in_process import agent_in_process
from support.log_engines.chosen_engine import shared_engine
from support.network.netns import NamespaceNetwork, unavailable_reason
from support.network.tunnels import tunnels
from support.platforms.kube import CHART, KubeApiServer, kube_program, running_kube
from support.platforms.pods import Kubelet, Pod, by_name, files_of
from support.plugins.packages import REPOSITORY
from tools.docs.terminal import Step, shows, steps

pytestmark = pytest.mark.slow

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
        if verb not in ("uninstall", "rollback"):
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
        return self.objects("secrets", "configmaps", "services", *kinds)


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


def objects_in(rendered: str) -> list[Any]:
    return [each for each in yaml.safe_load_all(rendered) if each]


def try_to_create(kube: KubeApiServer, found: Any) -> httpx.Response:
    plural = re.sub("y$", "ie", found["kind"].lower()) + "s"
    path = path_of(found["apiVersion"], found["metadata"].get("namespace"), plural)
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
    # This API server lacks the types of the Prometheus Operator.
    objects = [each for each in objects_in(rendered) if "coreos" not in each["apiVersion"]]
    pods = [pod_of(each) for each in objects if "template" in each.get("spec", ())]
    assert pods
    for each in objects:
        response = try_to_create(release.kube, each)
        assert (response.status_code, response.headers.get("Warning")) == (201, None), response.text
    for account in ("registry-server", "registry-client"):
        release.kube.create_account(release.namespace, account)
    for each in pods:
        response = try_to_create(release.kube, each)
        assert response.status_code == 201, response.text
    pods[0]["spec"]["securityContext"]["runAsUser"] = 0
    assert "violates PodSecurity" in try_to_create(release.kube, pods[0]).text


def test_each_release_has_all_alerts_for_its_own_job(release: Release) -> None:
    rendered = release.helm("template", values=documented("gitops", "production"))
    specs = {each["kind"]: each.get("spec") for each in objects_in(rendered)}
    (endpoint,) = specs["ServiceMonitor"]["endpoints"]
    labels = {each.get("targetLabel"): each.get("replacement") for each in endpoint["relabelings"]}
    assert (labels["datacenter"], labels["role"]) == ("dc1", "server")
    source = yaml.safe_load((REPOSITORY / "examples/deploy/monitoring/alerts.yml").read_text())
    ours, theirs = (
        [rule for group in each["groups"] for rule in group["rules"]]
        for each in (specs["PrometheusRule"], source)
    )
    for rule, original in zip(ours, theirs, strict=True):
        assert rule["annotations"] == original["annotations"]
        assert set(re.findall(r'job=~?"(.*?)"', rule["expr"])) == {labels["job"]}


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
        ("logEngine=postgres,postgres.url=x,backup.enabled=true", "backup.existingClaim"),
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


@pytest.mark.essential
def test_secrets_survive_upgrades_and_a_new_installation(release: Release) -> None:
    clients = documented("clients")
    notes = release.helm("install", values=clients)
    assert "get service registry-client registry-dns registry-dns-fallback" in notes
    first = release.secrets()
    assert len(first) == 4
    release.helm("upgrade", "--set=image.tag=next,server.replicas=5", values=clients)
    assert release.secrets() == first

    # Another number of servers replaces no pod.
    (five,) = release.objects("apps/v1/statefulsets")
    release.helm("upgrade", "--reuse-values", "--set=server.replicas=3")
    (three,) = release.objects("apps/v1/statefulsets")
    assert three["spec"] == five["spec"] | {"replicas": 3}

    for change in ("datacenter=dc2", "logEngine=postgres,postgres.url=x"):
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


@pytest.mark.essential
def test_a_rollback_does_not_bring_a_replaced_token_back(release: Release) -> None:
    release.helm("install")
    path = path_of("v1", release.namespace, "secrets/registry-secrets")
    release.kube.call("PATCH", path, {"stringData": {"dns-token": "replaced"}})
    for verb in ("upgrade", "rollback"):
        release.helm(verb)
        assert release.secrets()["registry-secrets"]["dns-token"] == "replaced"


OPEN = "acl.enabled=false,tls.enabled=false"


def protections(release: Release, values: str, mounted: dict[str, str]) -> list[Protections]:
    """Return the protections of a server and a client agent, with further files by their path."""
    settings = f"--set=secrets.generateOffline=true,client.enabled=true,{values}"
    objects = objects_in(release.helm("template", settings))
    found = []
    for each in objects:
        if each["kind"] not in ("StatefulSet", "DaemonSet"):
            continue
        template = each["spec"]["template"]
        (container,) = template["spec"]["containers"]
        environment = {it["name"]: it.get("value", "") for it in container["env"]}
        words = command_line(container["args"], environment)
        directories = [it.partition("=")[2] for it in words if it.startswith("-config-dir=")]
        mounts = {it["mountPath"]: it["name"] for it in container["volumeMounts"]}
        volumes = {it["name"]: it for it in template["spec"]["volumes"]}
        root = tempfile.mkdtemp(dir=release.directory)
        for directory in directories:
            Path(root + directory).mkdir(parents=True)
            if "emptyDir" not in (volume := volumes[mounts[directory]]):
                for name, text in files_of(volume, template, by_name(objects)).items():
                    Path(root + directory, name).write_text(text)
        for path, text in mounted.items():
            Path(root + path).write_text(text)
        flags = parse_agent_flags([f"-config-dir={root}{it}" for it in directories])
        found.append(examine_flags(flags).loaded.protections)
    return found


@pytest.mark.essential
def test_values_turn_protections_off_explicitly(release: Release) -> None:
    secured = protections(release, "acl.enabled=true", {})
    assert [len(each.turned_on()) for each in secured] == [5, 5]
    for old, new in zip(secured, protections(release, OPEN, {}), strict=True):
        assert (new.turned_on(), lost_protections(old, new)) == ([], [])


@pytest.mark.parametrize("path", ["/consul/config/0.hcl", "/etc/registry/config/0.hcl"])
def test_a_mounted_file_overrides_only_an_off_of_the_values(release: Release, path: str) -> None:
    on = protections(release, OPEN, {path: "acl { enabled = true }\nverify_outgoing = true"})
    keys = ["acl.enabled", "tls.internal_rpc.verify_outgoing"]
    assert [each.turned_on() for each in on] == [keys, keys]
    for old, unmounted in zip(on, protections(release, OPEN, {}), strict=True):
        assert lost_protections(old, unmounted) == keys
    off = protections(release, "tls.enabled=false", {path: "acl { enabled = false }"})
    assert ["acl.enabled" in each.turned_on() for each in off] == [True, True]


def test_only_the_number_of_servers_reaches_a_running_pod(release: Release) -> None:
    """With a key of the next version it could not restart, and `ok-to-stop` would never agree."""

    def configurations(workloads: list[Any]) -> list[str]:
        objects = by_name(release.workloads())
        return [
            "".join(files_of(volume, template, objects).values())
            for template in (each["spec"]["template"] for each in workloads)
            for volume in template["spec"]["volumes"]
            if volume["name"] == "config"
        ]

    kinds = ("apps/v1/statefulsets", "apps/v1/daemonsets")
    release.helm("install", values=documented("clients"))
    running = release.objects(*kinds)
    changes = "server.replicas=5,server.extraConfig.new_key=1,client.extraConfig.new_key=1"
    release.helm("upgrade", "--reuse-values", f"--set=image.tag=next,{changes}")
    server, client = configurations(running)
    assert "new_key" not in server + client
    assert '"min_quorum": 5' in server
    assert ["new_key" in each for each in configurations(release.objects(*kinds))] == [True, True]


# The pods

CLIENT_NODE = "registry-client-node"


@dataclass(frozen=True)
class Installed:
    """A release with a kubelet, and the requests of an application that knows its secrets."""

    release: Release
    kubelet: Kubelet
    secrets: dict[str, dict[str, str]]

    def start_servers(self, suffixes: str, kind: str = "StatefulSet") -> list[Pod]:
        names = (f"registry-server-{each}" for each in suffixes)
        return [self.kubelet.start(kind, "registry-server", name) for name in names]

    def start_cluster(self, kind: str = "StatefulSet", suffixes: str = "012") -> list[Pod]:
        """Start the servers, and wait for them and their tokens."""
        servers = self.start_servers(suffixes, kind)
        self.kubelet.wait_until_ready(*servers)
        self.kubelet.start("Deployment", "registry-tokens", "tokens")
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

    def admin(self, pod: Pod, *words: str) -> str:
        token = self.secrets["registry-secrets"]["management-token"]
        return pod.run("env", f"REGISTRY_HTTP_TOKEN={token}", "registry", *words)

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
    """Install the chart, and run the drill. The pods reach the API server, and this `port`."""
    if reason := unavailable_reason():
        pytest.skip(reason)
    release.helm("install", values=values)
    with NamespaceNetwork(pods_max + 1, seed=0) as network:
        hosts = network.hosts[1:]
        api_port = httpx.URL(release.kube.url).port
        async with tunnels(hosts, api_port), tunnels(hosts if port else (), port):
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
    assert management not in str([pod.environment for pod in chart.kubelet.pods])
    register = "PUT /v1/catalog/register"
    for token in ("client-token", "dns-token"):
        node = {"Node": server.name, "Address": "192.0.2.1"}
        assert chart.call(server, register, token, node).status_code == 403
    for token in ("server-token", "client-token", "dns-token"):
        service = {"Node": CLIENT_NODE, "SkipNodeUpdate": True, "Service": {"Service": "x"}}
        assert chart.call(server, register, token, service).status_code == 403
        assert chart.call(server, "GET /v1/kv/a", token).status_code == 403


def form_a_cluster_and_lose_it(chart: Installed) -> None:
    kubelet = chart.kubelet
    client = kubelet.start("DaemonSet", "registry-client", "registry-client-x7k2p")
    first, *others = chart.start_cluster()
    kubelet.wait_until_ready(client)
    assert_is_secured(chart, first, client)
    chart.admin(first, "release", "set", "web", "-force", "-secret", "password=hunter2")

    # The next pod on a node is the same agent. No controller has written the status of the
    # DaemonSet, so the hook takes the end of the pod for an update.
    session = chart.call(client, "PUT /v1/session/create").json()["ID"]
    before = client.run("cat", "/consul/data/node-id")
    kubelet.delete(client)
    client = kubelet.start("DaemonSet", "registry-client", "registry-client-b4m9q")
    kubelet.wait_until_ready(client)
    assert client.run("cat", "/consul/data/node-id") == before
    chart.wait_for_address(first, f"{CLIENT_NODE}.node.consul", client.host.address)
    assert chart.call(client, f"GET /v1/session/info/{session}").json()

    web = {"Name": "web", "Address": "192.0.2.7"}
    assert chart.call(client, "PUT /v1/agent/service/register", body=web).is_success
    for pod in (first, client):
        chart.wait_for_address(pod, "web.service.consul", "192.0.2.7")

    def have_meta() -> bool:  # only an agent with a good token can write it
        nodes = chart.call(client, "GET /v1/catalog/nodes?node-meta=kubernetes-node:node")
        return nodes.is_success and len(nodes.json()) == 4

    kubelet.wait_for(have_meta, "the agents have written their nodes")

    # Beside a dead server the hook waits, but not when the quorum is lost. Outside an update, it
    # announces no restart, so the server runs on.
    status = path_of("apps/v1", chart.release.namespace, "statefulsets/registry-server/status")
    chart.release.kube.call("PATCH", status, {"status": {"observedGeneration": 1}})
    kubelet.kill(others[0])
    with first.spawn(*first.pre_stop) as hook:
        assert next(hook.stdout).startswith("No")
        kubelet.kill(others[1])
        hook.communicate()
    assert hook.returncode == 0

    # Without a quorum the last server is alive but not ready, and DNS goes on.
    kubelet.wait_for(lambda: not kubelet.probe(first, "readiness"), "an unready server")
    kubelet.wait_for(lambda: kubelet.probe(first, "liveness"), "a live server")
    chart.wait_for_address(first, "web.service.consul", "192.0.2.7")
    kubelet.kill(first)
    kubelet.wait_for(lambda: kubelet.probe(client, "readiness"), "a ready client")
    chart.wait_for_address(client, "web.service.consul", "192.0.2.7")


@pytest.mark.essential
async def test_with_volumes_and_a_client(release: Release) -> None:
    await install_and_run(form_a_cluster_and_lose_it, release, documented("clients"))


def shrink_and_restore(chart: Installed) -> None:
    kubelet = chart.kubelet
    release = chart.release
    first, *others = chart.start_cluster()

    # After an upgrade to fewer servers, or such a rollback, the surplus ones give up their votes.
    release.helm("upgrade", "--set=server.replicas=1")
    kubelet.delete(*others)
    chart.wait_for_voters([first])

    # A snapshot of another cluster has none of this release's tokens.
    chart.admin(first, "snapshot", "restore", "/consul/data/other.snap")
    chart.wait_for_address(first, "other.node.consul", "192.0.2.7")

    workload = path_of("apps/v1", release.namespace, "statefulsets/registry-server")
    release.kube.call("DELETE", workload)
    assert first.run(*first.pre_stop).endswith("All servers stop.\n")


async def test_fewer_servers_and_the_snapshot_of_another_cluster(release: Release) -> None:
    async with agent_in_process() as other:
        await other.http.put("/v1/catalog/register", json={"Node": "other", "Address": "192.0.2.7"})
        (volume := release.directory / "data-registry-server-0").mkdir()
        (volume / "other.snap").write_bytes((await other.http.get("/v1/snapshot")).content)
    await install_and_run(shrink_and_restore, release, ())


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
    await install_and_run(drill, release, values, port=database.port, pods_max=7)


def mirror_and_log_in(chart: Installed) -> None:
    kube = chart.release.kube
    namespace = chart.release.namespace
    (server,) = chart.start_cluster(suffixes="0")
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
    await install_and_run(mirror_and_log_in, release, values, pods_max=2)


# examples/kubernetes-pods

PODS_EXAMPLE = REPOSITORY / "examples" / "kubernetes-pods"
IN_SERVER = "kubectl -n registry exec registry-server-0 -- "


def deploy_the_shop(chart: Installed, token: str) -> list[Pod]:
    """Do what the example's commands with kubectl do, in the namespace of the chart."""
    kube = chart.release.kube
    namespace = chart.release.namespace
    data = {"token": token, "ca.crt": chart.secrets["registry-server-tls"]["ca.crt"]}
    secret = {"metadata": {"name": "shop-registry"}, "stringData": data}
    kube.call("POST", path_of("v1", namespace, "secrets"), secret)
    text = (PODS_EXAMPLE / "shop.yaml").read_text().replace(".registry.svc", f".{namespace}.svc")
    for each in objects_in(text):
        path = path_of(each["apiVersion"], namespace, f"{each['kind'].lower()}s")
        kube.call("POST", f"{path}?fieldValidation=Strict", each)
    objects = chart.release.workloads()
    deployment = by_name(objects)["Deployment", "shop"]
    assert try_to_create(kube, pod_of(deployment)).status_code == 201
    chart.kubelet.add(objects)
    names = (f"shop-{number}" for number in range(deployment["spec"]["replicas"]))
    return [chart.kubelet.start("Deployment", "shop", name) for name in names]


def follow_the_example_for_pods(chart: Installed) -> None:
    kubelet = chart.kubelet
    (server,) = chart.start_cluster(suffixes="0")
    kubelet.wait_until_ready(kubelet.start("DaemonSet", "registry-client", "registry-client-x7k2p"))
    management = chart.secrets["registry-secrets"]["management-token"]
    admin = f'admin() {{ REGISTRY_HTTP_TOKEN={management} registry "$@"; }}'

    def type_in(step: Step) -> str:
        script = f'{admin}\n{step.command}\necho "[status $?]"; printf %s "$token"'
        wanted = [*step.shown, f"[status {step.status}]"]
        if step.repeats:
            kubelet.wait_for(lambda: shows(server.run("sh", "-c", script), wanted), step.command)
        output = server.run("sh", "-c", script)
        assert shows(output, wanted), output
        return output

    def starts() -> list[list[str]]:
        logs = (pod.log_path.read_text() for pod in pods)
        return sorted(re.findall(r"starting with (\w+)", log) for log in logs)

    def all_answer(text: str) -> bool:
        urls = (f"http://{pod.host.address}:8080" for pod in pods)
        return all(kubelet.probe(pod, "readiness") for pod in pods) and all(
            kubelet.in_network(httpx.get, url, trust_env=False).text == text for url in urls
        )

    policy, token, files, first, status, bad, good = (
        each._replace(command=each.command.removeprefix(IN_SERVER))
        for each in steps((PODS_EXAMPLE / "README.md").read_text())
        if "admin " in each.command or each.command.startswith(IN_SERVER)
    )
    type_in(policy)
    secret_id = type_in(token).splitlines()[-1]
    type_in(files)
    type_in(first)
    pods = deploy_the_shop(chart, secret_id)
    type_in(status)

    type_in(bad)
    kubelet.wait_for(lambda: all_answer("10 EUR\n"), "euros in all pods")
    assert starts() == [["EUR"], ["EUR"], ["EUR", "CHF", "EUR"]]

    type_in(good)
    kubelet.wait_for(lambda: all_answer("12 USD\n"), "dollars in all pods")
    assert starts() == [["EUR", "CHF", "EUR", "USD"], ["EUR", "USD"], ["EUR", "USD"]]

    pods[0].process.terminate()
    instances = "GET /v1/catalog/service/shop"
    kubelet.wait_for(lambda: len(chart.call(server, instances).json()) == 2, "a deregistration")


async def test_a_bad_value_reaches_one_pod_and_is_taken_back(release: Release) -> None:
    values = [*documented("clients"), {"server": {"replicas": 1}}]
    await install_and_run(follow_the_example_for_pods, release, values, pods_max=6)
