"""Real agents with the installed plugin find each other through moto and a stub of Kubernetes."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from registry.testing.agent_cluster import AgentCluster, Host, loopback_address
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES, AgentProcess, wait_until
from support.platforms.clouds import (
    aws_client,
    pod,
    run_instance,
    serve_moto,
    serve_stub,
    write_kubeconfig,
)
from support.plugins.packages import install

pytestmark = pytest.mark.slow

SETUP = Path(__file__).parent / "testdata" / "cloud-join.hcl"


@pytest.fixture(scope="module", autouse=True)
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        target = install("registry-cloud-join", tmp_path_factory.mktemp("site"))
        patch.setenv("PYTHONPATH", str(target))
        yield


@pytest.mark.essential
def test_three_servers_form_a_cluster_through_aws(tmp_path: Path) -> None:
    # As in a cloud, the servers differ in their addresses and have the same ports.
    ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))
    hosts = [Host(loopback_address(), ports) for _ in range(3)]
    with serve_moto(tmp_path) as url, closing(aws_client("ec2", url)) as ec2, ExitStack() as stack:
        for host in hosts:
            run_instance(ec2, "registry server", PrivateIpAddress=host.address)
        join = (
            'provider=aws region=eu-west-1 tag_key=role tag_value="registry server" '
            f"endpoint={url} access_key_id=hunter1 secret_access_key=hunter2 session_token=hunter3"
        )
        config = {"retry_join": [join], "log_level": "trace"}
        cluster = AgentCluster(tmp_path, hosts=hosts, config=config)
        stack.callback(cluster.kill)
        cluster.start(wait=False)
        wait_until(cluster.is_whole, cluster.agents[0].log_tail, seconds=120)
        for agent in cluster.agents:
            assert len(agent.client.get("/v1/status/peers").json()) == 3
            facts = str(agent.client.get("/v1/agent/self").json())
            assert "secret_access_key=hidden" in facts
            assert "hunter" not in facts + agent.log_path.read_text()


def test_an_agent_joins_the_pod_that_kubernetes_names(tmp_path: Path) -> None:
    peer = AgentProcess(tmp_path / "peer", name="peer", arguments=())
    agent = AgentProcess(tmp_path / "agent", arguments=())
    with serve_stub() as stub, ExitStack() as stack:
        kubeconfig = write_kubeconfig(tmp_path / "kubeconfig", stub.url)
        agent.write_config("join.hcl", SETUP.read_text().replace("@KUBECONFIG@", str(kubeconfig)))
        for each in (peer, agent):
            stack.callback(each.stop)
            each.start(wait=False)
        refusal = "the permission to list its pods"
        wait_until(lambda: refusal in agent.log_path.read_text(), agent.log_tail, seconds=120)
        named = pod(peer.address, str(peer.ports["serf_lan"]))
        stub.routes["/api/v1/namespaces/default/pods"] = {"items": [named]}
        wait_until(lambda: len(agent.client.get("/v1/agent/members").json()) == 2, agent.log_tail)
        assert stub.requests[-1].query["labelSelector"] == "role=peer"


@pytest.mark.parametrize("command", [["validate"], ["agent", "-dev", "-config-file"]])
def test_a_missing_extra_is_refused_with_the_command(command: list[str], tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.modules['kubernetes'] = None\n")
    environment = os.environ | {"PYTHONPATH": f"{tmp_path}{os.pathsep}{os.environ['PYTHONPATH']}"}
    words = [sys.executable, "-m", "registry", *command, str(SETUP)]
    done = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=120)
    output = done.stdout + done.stderr
    assert done.returncode == 1
    assert "cloud-join.hcl:4" in output
    assert "make archive WITH='./plugins/registry-cloud-join[k8s]'" in output
    assert "pip install" not in output
