"""A real kube-apiserver on a real etcd, on the loopback address, with RBAC and service accounts.

`REGISTRY_TEST_KUBERNETES` names the folder with `kube-apiserver` and `helm`; else they are on the
path. Without them, a test is skipped. No controller and no kubelet runs: pods never start, and a
test writes EndpointSlices itself.
"""

import os
import shutil
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx
import pytest

from registry.runtime.certificates import new_key
from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.access.authorities import FileAuthority
from support.log_engines.engines import missing, running_engine
from support.plugins.packages import REPOSITORY

CHART = REPOSITORY / "examples" / "deploy" / "helm" / "registry"
FOLDER_VARIABLE = "REGISTRY_TEST_KUBERNETES"
ADMIN_TOKEN = "admin-token"
ISSUER = "https://kubernetes.default.svc"
RBAC = "rbac.authorization.k8s.io"

#: A start takes some seconds of a core, and other tests may have the cores.
_START_LIMIT_S = 120


def kube_program(name: str) -> str:
    """Return the path of `kube-apiserver` or `helm`, or skip the test."""
    if path := shutil.which(name, path=os.environ.get(FOLDER_VARIABLE)):
        return path
    pytest.skip(f"{name} is not installed: put it on the PATH, or its folder in {FOLDER_VARIABLE}")


class KubeApiServer:
    """The server's process, and an administrator's client. All methods block."""

    def __init__(self, directory: Path, etcd_url: str) -> None:
        self._directory = directory
        self._log_path = directory / "kube-apiserver.log"
        self._process: subprocess.Popen[bytes] | None = None
        (port,) = free_ports(1)
        self.url = f"https://127.0.0.1:{port}"
        files = FileAuthority(directory / "tls").issue("kubernetes", minutes=24 * 60)
        self.ca_file = Path(files["ca_file"])
        (directory / "accounts.key").write_text(new_key())
        (directory / "tokens.csv").write_text(f"{ADMIN_TOKEN},admin,admin,system:masters\n")
        self._flags = {
            "etcd-servers": etcd_url,
            "bind-address": "127.0.0.1",
            "secure-port": port,
            # The server refuses to advertise a loopback address. Nothing connects to this one.
            "advertise-address": "192.0.2.1",
            "endpoint-reconciler-type": "none",
            "tls-cert-file": files["cert_file"],
            "tls-private-key-file": files["key_file"],
            "token-auth-file": directory / "tokens.csv",
            "authorization-mode": "RBAC",
            "service-account-issuer": ISSUER,
            "service-account-key-file": directory / "accounts.key",
            "service-account-signing-key-file": directory / "accounts.key",
            "service-cluster-ip-range": "10.96.0.0/16,fd00:96::/112",
            "enable-priority-and-fairness": "false",
        }
        #: Has every permission.
        self.admin = httpx.Client(
            base_url=self.url,
            headers={"Authorization": f"Bearer {ADMIN_TOKEN}"},
            verify=ssl.create_default_context(cafile=self.ca_file),
            trust_env=False,
            timeout=60,
        )

    def start(self) -> None:
        """Start the server, always on the same port, and wait until it is ready."""
        flags = [f"--{name}={value}" for name, value in self._flags.items()]
        # With fewer garbage collections, it starts sooner.
        environment = os.environ | {"GOGC": "400"}
        with self._log_path.open("ab") as log:
            command = [kube_program("kube-apiserver"), *flags]
            self._process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
        wait_until(self._is_ready, self._log_tail, seconds=_START_LIMIT_S)

    def kill(self) -> None:
        """End the server. Its data stays in etcd."""
        if self._process:
            self._process.kill()
            self._process.wait()
            self._process = None

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Return the JSON of the answer, which must be a success. PATCH sends a merge patch."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        response = self.admin.request(method, path, json=body, headers={"Content-Type": kind})
        assert response.is_success, f"{method} {path}: {response.text}"
        return response.json()

    def create_namespace(self, name: str) -> None:
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": name}})

    def create_account(self, namespace: str, name: str, rules: Sequence[object] = ()) -> str:
        """Create a service account that has these RBAC rules in all namespaces. Returns its UID."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts"
        account = self.call("POST", path, {"metadata": {"name": name}})
        if rules:
            role = f"{namespace}-{name}"
            named = {"metadata": {"name": role}}
            binding = {
                "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
                "subjects": [{"kind": "ServiceAccount", "namespace": namespace, "name": name}],
            }
            self.call("POST", f"/apis/{RBAC}/v1/clusterroles", named | {"rules": rules})
            self.call("POST", f"/apis/{RBAC}/v1/clusterrolebindings", named | binding)
        return str(account["metadata"]["uid"])

    def token(self, namespace: str, account: str, audiences: Sequence[str] = ()) -> str:
        """Return a new token of a service account, as a pod would get it."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
        return str(self.call("POST", path, {"spec": {"audiences": audiences}})["status"]["token"])

    def kubeconfig(self, token: str = ADMIN_TOKEN) -> dict[str, Any]:
        """Return the content of a kubeconfig file, which may be written as JSON."""
        cluster = {"server": self.url, "certificate-authority": str(self.ca_file)}
        return {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }

    def _is_ready(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, self._log_tail()
        try:
            # The namespace `default` is created in the background.
            paths = ("/readyz", "/api/v1/namespaces/default")
            return all(self.admin.get(path).is_success for path in paths)
        except httpx.TransportError:
            return False

    def _log_tail(self) -> str:
        return f"a ready kube-apiserver:\n{self._log_path.read_text()[-3000:]}"


@contextmanager
def running_kube() -> Iterator[KubeApiServer]:
    """Run a new API server until the block ends, or skip the test. Use one for a whole file."""
    kube_program("kube-apiserver")
    if reason := missing("etcd"):
        pytest.skip(reason)
    with running_engine("etcd") as etcd, TemporaryDirectory(prefix="registry-kube-") as directory:
        (url,) = etcd.server.settings["endpoints"]
        # After two writes, the resource version 1 is too old for every watch.
        for _ in range(2):
            httpx.post(
                f"{url}/v3/kv/put", json={"key": "AA=="}, trust_env=False, timeout=60
            ).raise_for_status()
        server = KubeApiServer(Path(directory), url)
        try:
            server.start()
            yield server
        finally:
            server.kill()
            server.admin.close()
