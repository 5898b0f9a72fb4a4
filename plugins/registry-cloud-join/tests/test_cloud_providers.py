"""Each provider with its vendor's library, against moto or a stub of the API."""

import json
import os
import re
import ssl
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from support.access.authorities import FileAuthority
from support.platforms.clouds import (
    Stub,
    aws_client,
    pod,
    run_instance,
    serve_moto,
    serve_stub,
    write_kubeconfig,
)

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_cloud_join import aws, azure, common, gce, k8s

from registry.hooks import DiscoveryFailed

pytestmark = pytest.mark.slow

AWS_KEYS = {"access_key_id": "test", "secret_access_key": "test"}
TOKEN = {"access_token": "granted", "expires_in": 3600, "token_type": "Bearer"}


@pytest.fixture(autouse=True)
def no_credentials(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in list(os.environ):
        if re.match("AWS_|ARM_|AZURE_|GOOGLE_|KUBE|ECS_|(?i:.*_proxy)", name):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))


@pytest.fixture(scope="module")
def moto(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve_moto(tmp_path_factory.mktemp("moto")) as url:
        yield url


@pytest.fixture
def stub() -> Iterator[Stub]:
    with serve_stub() as serving:
        yield serving


@pytest.fixture
def files(tmp_path: Path) -> dict[str, Any]:
    return FileAuthority(tmp_path).issue()


@pytest.fixture
def tls_stub(files: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> Iterator[Stub]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files["cert_file"], files["key_file"])
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", files["ca_file"])
    with serve_stub(context) as serving:
        yield serving


@pytest.mark.parametrize(
    ("provider", "arguments", "reason"),
    [
        (aws, {"tag_key": "a"}, "give tag_key and tag_value"),
        (gce, {}, "give tag_value, or"),
        (gce, {"label_key": "a"}, "give both"),
        (gce, {"tag_value": "a", "zone_pattern": "("}, "zone_pattern must be"),
        (azure, {"tag_name": "a", "tag_value": "b", "vm_scale_set": "c"}, "give either"),
        (k8s, {"host_network": "yes"}, "true or false"),
    ],
)
def test_arguments_that_cannot_work(provider: Any, arguments: dict[str, str], reason: str) -> None:
    with pytest.raises(DiscoveryFailed, match=reason):
        provider.validate(arguments)


def test_arguments_without_effect_are_named() -> None:
    given = {"tag_key": "a", "tag_value": "b", "regoin": "c", "addr_type": "d", "ecs_family": "e"}
    unknown, kind, family = aws.validate(given)
    assert "'regoin' has no effect" in unknown
    assert "private_v4 is used" in kind
    assert "without service=ecs" in family


def test_a_list_without_end_is_given_up() -> None:
    with pytest.raises(DiscoveryFailed, match="more than 200 pages"):
        list(common.pages(lambda token: "page", lambda page: "more"))


def test_ec2_in_the_region_of_the_machine(
    moto: str, stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(aws_client("ec2", moto)) as ec2:
        wanted, stopped, _ = (run_instance(ec2, role) for role in ("server", "server", "other"))
        ec2.stop_instances(InstanceIds=[stopped["InstanceId"]])
    stub.routes["/latest/api/token"] = "session"
    stub.routes["/latest/dynamic/instance-identity/document"] = {"region": "eu-west-1"}
    monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", stub.url)
    given = {"tag_key": "role", "tag_value": "server", "endpoint": moto, **AWS_KEYS}
    assert aws.discover(given) == [wanted["PrivateIpAddress"]]
    assert stub.requests[-1].headers["X-aws-ec2-metadata-token"] == "session"
    assert aws.discover({**given, "addr_type": "public_v4"}) == [wanted["PublicIpAddress"]]
    assert aws.discover({**given, "region": "us-east-2"}) == []


def test_ec2_pages_with_a_session_token(stub: Stub) -> None:
    def page(request: Any) -> str:
        is_first = "NextToken=more" not in request.body
        addresses = f"<ipv6AddressesSet><item><ipv6Address>::{2 - is_first}</ipv6Address></item></ipv6AddressesSet>"  # noqa: E501
        instance = f"<networkInterfaceSet><item>{addresses}</item></networkInterfaceSet>"
        found = f"<item><instancesSet><item>{instance}</item></instancesSet></item>"
        token = "<nextToken>more</nextToken>" * is_first
        return f"<Response><reservationSet>{found}</reservationSet>{token}</Response>"

    stub.routes["/"] = page
    given = {"tag_key": "a", "tag_value": "b", "region": "eu-west-1", "addr_type": "public_v6"}
    found = aws.discover({**given, "endpoint": stub.url, "session_token": "brief", **AWS_KEYS})
    assert found == ["::1", "::2"]
    assert stub.requests[0].headers["X-Amz-Security-Token"] == "brief"


def test_ecs_in_the_region_of_the_task(stub: Stub, monkeypatch: pytest.MonkeyPatch) -> None:
    def task(address: str, role: str, status: str = "RUNNING") -> Any:
        details = [{"name": "subnetId"}, {"name": "privateIPv4Address", "value": address}]
        tags = [{"key": "role", "value": role}]
        return {"desiredStatus": status, "tags": tags, "attachments": [{"details": details}]}

    tasks = [task("10.0.0.1", "server"), task("10.0.0.2", "web"), task("", "server", "STOPPED")]
    answers = {
        "ListClusters": {"clusterArns": ["one"]},
        "ListTasks": {"taskArns": ["a", "b", "c"]},
        "DescribeTasks": {"tasks": tasks},
    }
    stub.routes["/"] = lambda request: answers[request.headers["X-Amz-Target"].split(".")[1]]
    stub.routes["/v4/task"] = {"TaskARN": "arn:aws:ecs:eu-north-1:1:task/one/a"}
    monkeypatch.setenv("ECS_CONTAINER_METADATA_URI_V4", f"{stub.url}/v4")
    given = {"service": "ecs", "tag_key": "role", "tag_value": "server", "endpoint": stub.url}
    assert aws.discover(given | AWS_KEYS) == ["10.0.0.1"]
    assert "/eu-north-1/ecs/" in stub.requests[-1].headers["Authorization"]
    assert json.loads(stub.requests[-1].body)["include"] == ["TAGS"]
    aws.discover(given | AWS_KEYS | {"ecs_cluster": "two", "ecs_family": "f"})
    assert json.loads(stub.requests[-2].body) == {"cluster": "two", "family": "f"}


def test_gce(stub: Stub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import rsa

    def instance(address: str, tag: str, status: str = "RUNNING") -> Any:
        interfaces = [{"networkIP": address}, {"networkIP": "10.9.9.9"}]
        marks = {"tags": {"items": [tag]}, "labels": {"role": tag}}
        return {"status": status, "networkInterfaces": interfaces, **marks}

    first = [instance("10.0.0.1", "a"), instance("10.0.0.2", "b"), instance("::", "a", "STOPPED")]
    pages = {
        None: {"items": {"zones/us-west1-a": {"instances": first}}, "nextPageToken": "2"},
        "2": {"items": {"zones/x": {}, "zones/eu-a": {"instances": [instance("10.0.0.3", "a")]}}},
    }
    stub.routes["/token"] = TOKEN
    stub.routes["/computeMetadata/v1/project/project-id"] = "own"
    stub.routes["/compute/v1/projects/own/aggregated/instances"] = lambda request: pages[
        request.query.get("pageToken")
    ]
    monkeypatch.setenv("GCE_METADATA_HOST", stub.url.removeprefix("http://"))
    key = rsa.generate_private_key(65537, 2048).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    account = {"client_email": "a@b", "private_key": key.decode(), "token_uri": f"{stub.url}/token"}
    (path := tmp_path / "account.json").write_text(
        json.dumps({"type": "service_account"} | account)
    )
    given = {"credentials_file": str(path), "endpoint": stub.url}
    assert gce.discover({**given, "tag_value": "a"}) == ["10.0.0.1", "10.0.0.3"]
    assert stub.requests[-1].headers["Authorization"] == "Bearer granted"
    assert gce.discover({**given, "tag_value": "a", "zone_pattern": "us-.*|eu"}) == ["10.0.0.1"]
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", given.pop("credentials_file"))
    assert gce.discover({**given, "label_key": "role", "label_value": "b"}) == ["10.0.0.2"]
    with pytest.raises(DiscoveryFailed, match=r"compute\.instances\.list.*status 403"):
        gce.discover({**given, "tag_value": "a", "project_name": "other"})


def interface(address: str, **tags: str) -> Any:
    configurations = [{"properties": {"privateIPAddress": address}}]
    return {"tags": tags or None, "properties": {"ipConfigurations": configurations}}


def test_azure_by_tag_with_a_client_secret(tls_stub: Stub, monkeypatch: pytest.MonkeyPatch) -> None:
    url = tls_stub.url
    routes = tls_stub.routes
    routes["/t/v2.0/.well-known/openid-configuration"] = {
        "authorization_endpoint": f"{url}/t/authorize",
        "token_endpoint": f"{url}/t/token",
        "issuer": f"{url}/t/v2.0",
    }
    routes["/t/token"] = TOKEN
    routes["/subscriptions/s/providers/Microsoft.Network/networkInterfaces"] = {
        "value": [interface("10.0.0.1", role="a"), interface("10.0.0.2")],
        "nextLink": f"{url}/more",
    }
    routes["/more"] = {"value": [interface("10.0.0.3", role="b"), interface("10.0.0.4", role="a")]}
    monkeypatch.setenv("AZURE_AUTHORITY_HOST", url)
    monkeypatch.setenv("ARM_CLIENT_SECRET", "hunter2")
    given = {"tag_name": "role", "tag_value": "a", "tenant_id": "t", "client_id": "c"}
    found = azure.discover({**given, "subscription_id": "s", "endpoint": url})
    assert found == ["10.0.0.1", "10.0.0.4"]
    assert any("client_secret=hunter2" in each.body for each in tls_stub.requests)
    assert tls_stub.requests[-1].headers["Authorization"] == "Bearer granted"


def test_azure_scale_set_with_the_managed_identity(
    stub: Stub, tls_stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    stub.routes["/metadata/identity/oauth2/token"] = TOKEN
    path = "resourceGroups/g/providers/Microsoft.Compute/virtualMachineScaleSets/v"
    tls_stub.routes[f"/subscriptions/s/{path}/networkInterfaces"] = {
        "value": [interface("10.0.0.1")]
    }
    monkeypatch.setenv("AZURE_POD_IDENTITY_AUTHORITY_HOST", stub.url)
    monkeypatch.setenv("AZURE_CLIENT_ID", "assigned")
    given = {"resource_group": "g", "vm_scale_set": "v", "endpoint": tls_stub.url}
    with pytest.raises(DiscoveryFailed, match="give subscription_id"):
        azure.discover(given)
    assert azure.discover({**given, "subscription_id": "s"}) == ["10.0.0.1"]
    assert stub.requests[-1].query["client_id"] == "assigned"
    tls_stub.routes[f"/subscriptions/empty/{path}/networkInterfaces"] = {"value": []}
    for flexible in "empty", "not-found":
        with pytest.raises(DiscoveryFailed, match=r"Flexible .* tag_name"):
            azure.discover({**given, "subscription_id": flexible})


def test_k8s_pods_and_their_ports(tls_stub: Stub, files: dict[str, Any], tmp_path: Path) -> None:
    unusable = [pod("a", phase="Pending"), pod("b", ready=False), pod("c", "no-such-port")]
    pages = {
        None: {"items": [pod("10.0.0.1"), *unusable], "metadata": {"continue": "2"}},
        "2": {"items": [pod("10.0.0.2", "serf"), pod("fd00::3", "8400")]},
    }
    tls_stub.routes["/api/v1/namespaces/n/pods"] = lambda each: pages[each.query.get("continue")]
    authority = {"certificate-authority": files["ca_file"]}
    path = write_kubeconfig(tmp_path / "config", tls_stub.url, **authority)
    given = {
        "kubeconfig": str(path),
        "namespace": "n",
        "label_selector": "a=b",
        "field_selector": "c=d",
    }
    assert k8s.discover(given) == ["10.0.0.1", "10.0.0.2:8311", "[fd00::3]:8400"]
    last = tls_stub.requests[-1]
    assert (last.query["labelSelector"], last.query["fieldSelector"]) == ("a=b", "c=d")
    assert last.headers["Authorization"] == "Bearer of-the-file"
    on_host = k8s.discover({**given, "host_network": "true"})
    assert on_host == ["10.9.9.9", "10.9.9.9:8312", "10.9.9.9:8400"]
    with pytest.raises(DiscoveryFailed, match=r"permission to list its pods.*status 403"):
        k8s.discover({**given, "namespace": "other"})


def test_k8s_leaves_the_default_namespace_only_if_nothing_matches(
    stub: Stub, tmp_path: Path
) -> None:
    with pytest.raises(DiscoveryFailed, match="give kubeconfig, or run in a pod"):
        k8s.discover({})
    (tmp_path / ".kube").mkdir()
    write_kubeconfig(tmp_path / ".kube" / "config", stub.url)
    stub.routes["/api/v1/pods"] = {"items": [pod("10.0.0.2")]}
    stub.routes["/api/v1/namespaces/default/pods"] = {"items": [pod("10.0.0.1", ready=False)]}
    assert k8s.discover({}) == []
    stub.routes["/api/v1/namespaces/default/pods"] = {"items": []}
    assert k8s.discover({}) == ["10.0.0.2"]


def test_k8s_inside_a_pod(
    tls_stub: Stub, files: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (token := tmp_path / "token").write_text("of-the-pod")
    module = "kubernetes.config.incluster_config"
    monkeypatch.setattr(f"{module}.SERVICE_TOKEN_FILENAME", str(token))
    monkeypatch.setattr(f"{module}.SERVICE_CERT_FILENAME", files["ca_file"])
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", tls_stub.url.rpartition(":")[2])
    tls_stub.routes["/api/v1/namespaces/default/pods"] = {"items": [pod("10.0.0.1")]}
    assert k8s.discover({}) == ["10.0.0.1"]
    assert tls_stub.requests[-1].headers["Authorization"].lower() == "bearer of-the-pod"
