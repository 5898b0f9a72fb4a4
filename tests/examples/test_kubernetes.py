"""The chart's procedures in real pods, alone and in pairs: `make campaign NAME=kubernetes`.

It uses a new namespace in the cluster of `KUBECONFIG`, and deletes it. The repairs are typed as
kubernetes.md has them. After each procedure, an application in a pod tries whether all works.

    REGISTRY_TEST_IMAGE          REPOSITORY:TAG of this version; by default registry:local
    REGISTRY_TEST_SHARED_CLASS   a storage class with ReadWriteMany, for the backups; optional
    REGISTRY_TEST_PROCEDURES     the names of the procedures to run, in place of the usual ones
"""

import base64
import itertools
import json
import os
import random
import re
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from support.platforms import application
from support.platforms.kube import CHART
from support.plugins.packages import REPOSITORY
from support.runs import seeds
from support.runs.campaign import size

pytestmark = pytest.mark.campaign


IMAGE = os.environ.get("REGISTRY_TEST_IMAGE", "registry:local")
SHARED_CLASS = os.environ.get("REGISTRY_TEST_SHARED_CLASS")
MANUAL = (REPOSITORY / "registry" / "docs" / "kubernetes.md").read_text()
SERVERS = "-l app.kubernetes.io/instance=$release,app.kubernetes.io/component=server"
LIMIT_S = 300


def steps(heading: str) -> list[str]:
    """The commands in the first block below a heading of the manual."""
    block = MANUAL.split(f"## {heading}\n")[1].split("```")[1]
    return re.findall(r"^\$ (.*(?:\n {4}.*)*)", block, re.MULTILINE)


def eventually[T](attempt: Callable[[], T]) -> T:
    ends_s = time.monotonic() + LIMIT_S
    while time.monotonic() < ends_s:
        with suppress(AssertionError):
            return attempt()
        time.sleep(3)
    return attempt()


@dataclass
class Operator:
    """A shell with the manual's variables and its function `admin`. `k` is kubectl, `h` Helm."""

    directory: Path
    namespace: str
    release: str = "registry"
    secret: str = "registry-secrets"

    def run(self, *lines: str, given: str = "") -> str:
        start = [
            *steps("Run commands"),
            f"release={self.release} secret={self.secret} chart='{CHART}'",
            'k() { kubectl -n registry "$@"; }; h() { helm -n registry "$@"; }',
        ]
        script = "\n".join([*start, *lines]).replace("-n registry ", f"-n {self.namespace} ")
        command = ["bash", "-eo", "pipefail", "-c", script]
        done = subprocess.run(
            command, input=given, cwd=self.directory, capture_output=True, text=True
        )
        assert done.returncode == 0, "\n".join([*lines, done.stdout, done.stderr])
        return done.stdout

    def create(self, kind: str, name: str, **fields: object) -> None:
        head = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}}
        self.run("k create -f -", given=json.dumps(head | fields))

    def install(self, *flags: str) -> None:
        repository, _, tag = IMAGE.rpartition(":")
        small = {"resources": {"requests": {"cpu": "50m"}}}
        values = {
            "image": {"repository": repository, "tag": tag},
            # A hook that waits in vain outlasts every limit here.
            "server": small | {"antiAffinity": "preferred", "stopWaitSeconds": 3 * LIMIT_S},
            "client": {"enabled": True},
            "kubernetes": {"login": {"enabled": True}},
            "networkPolicy": {"enabled": True},
            "backup": {
                "enabled": True,
                "existingClaim": "backups" if SHARED_CLASS else "",
                "settings": {"interval_s": 30},
            },
        }
        line = f"h install $release $chart --wait -f - {' '.join(flags)}"
        self.run(line, given=json.dumps(values))
        self._start_application()

    def _start_application(self) -> None:
        def variable(name: str, secret: str, key: str) -> object:
            return {"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}}

        # The servers' pods have what the namespace demands.
        pod = json.loads(self.run("k get pod $release-server-0 -o json"))["spec"]
        container = {
            "name": "application",
            "image": IMAGE,
            "args": ["python3", "-c", Path(application.__file__).read_text(), self.release, "load"],
            "securityContext": pod["containers"][0]["securityContext"],
            "env": [
                variable("TOKEN", self.secret, "management-token"),
                variable("AUTHORITY", f"{self.release}-server-tls", "ca.crt"),
            ],
        }
        self.run("k delete pod application --ignore-not-found")
        spec = {"containers": [container], "securityContext": pod["securityContext"]}
        self.create("Pod", "application", spec=spec)
        self.run(f"k wait --for=condition=ready pod/application --timeout={LIMIT_S}s")

    def application(self, verb: str) -> str:
        source = Path(application.__file__).read_text()
        return self.run(f"k exec -i application -- python3 - $release {verb}", given=source)

    def upgrade(self, setting: str) -> None:
        self.run(f"h upgrade $release $chart --reuse-values --wait --set {setting}")
        self.check()

    def check(self) -> Any:
        """Wait until the wanted pods are the voters, and all works. Returns the nodes."""

        def attempt() -> Any:
            self.run(f"k rollout status statefulset/$release-server --timeout={LIMIT_S}s")
            wanted = self.run("k get statefulset $release-server -o jsonpath='{.spec.replicas}'")
            pods = self.run(f"k get pods {SERVERS} -o jsonpath='{{.items[*].metadata.name}}'")
            assert len(pods.split()) == int(wanted)
            found = json.loads(self.application("probe"))
            assert found["voters"] == pods.split()
            self.run("admin backup verify", "k exec $release-server-0 -- registry status")
            return found["nodes"]

        return eventually(attempt)

    @contextmanager
    def unnoticed(self) -> Iterator[None]:
        """No request of the application may fail in this block, or until all has settled."""
        before = len(self.run("k logs application").splitlines())
        yield
        self.check()
        assert set(self.run("k logs application").splitlines()[before:]) == {"ok"}


# The procedures. Each begins and ends with three servers.


def new_pods() -> str:
    return f"server.podAnnotations.change=x{uuid.uuid4().hex}"


def update(operator: Operator) -> None:
    with operator.unnoticed():
        operator.upgrade(new_pods())


def grow_and_roll_back(operator: Operator) -> None:
    with operator.unnoticed():
        operator.upgrade(f"server.replicas=5,{new_pods()}")
        operator.run("h rollback $release --wait")


def shrink_and_grow(operator: Operator) -> None:
    with operator.unnoticed():
        operator.upgrade("server.replicas=1")
        operator.upgrade("server.replicas=3")


def shrink_without_hooks(operator: Operator) -> None:
    operator.upgrade("server.replicas=5")
    operator.run(
        "h upgrade $release $chart --reuse-values --set server.replicas=3",
        "k delete pod $release-server-{3,4} --grace-period=1 --ignore-not-found",
    )


def lose_a_volume(operator: Operator) -> None:
    with operator.unnoticed():
        operator.run(
            "k delete pvc data-$release-server-1 --wait=false",
            f"k delete pod $release-server-1 --timeout={LIMIT_S}s",
        )


def delete_all_pods(operator: Operator) -> None:
    operator.run(f"k delete pod {SERVERS} --timeout={LIMIT_S}s")


def lose_the_quorum(operator: Operator) -> None:
    operator.run(
        "k delete pvc data-$release-server-{1,2} --wait=false",
        "k delete pod $release-server-{1,2} --grace-period=1",
        f"k wait --for=condition=ready=false pod/$release-server-0 --timeout={LIMIT_S}s",
        *steps("Lost quorum"),
    )


def replace_clients(operator: Operator) -> None:
    before = operator.check()
    operator.run(
        "k rollout restart daemonset/$release-client",
        f"k rollout status daemonset/$release-client --timeout={LIMIT_S}s",
    )
    assert operator.check() == before


def replace_a_token(operator: Operator) -> None:
    leaked = operator.run("k get secret $secret -o jsonpath='{.data.dns-token}' | base64 -d")
    assert leaked in operator.run("admin acl token list -format=json")
    with operator.unnoticed():
        operator.run(*steps("Replace a token"))

    def assert_revoked() -> None:
        assert leaked not in operator.run("admin acl token list -format=json")

    eventually(assert_revoked)


def restore(operator: Operator) -> None:
    operator.run(
        *steps("Back up"), "admin release set web -force -secret password=0", *steps("Restore")
    )


def restore_into_a_new_release(operator: Operator) -> None:
    """The new release has another name and other tokens."""
    operator.run(
        *steps("Back up"),
        "h uninstall $release",
        f"k wait --for=delete pod {SERVERS} --timeout={LIMIT_S}s",
        f"k delete pvc {SERVERS}",
    )
    data = json.loads(operator.run("k get secret $secret -o json"))["data"]
    for key in data:
        if key.endswith("-token"):
            data[key] = base64.b64encode(str(uuid.uuid4()).encode()).decode()
    operator.release = operator.secret = f"registry-{uuid.uuid4().hex[:4]}"
    operator.create("Secret", operator.secret, data=data)
    operator.install("--set secrets.existingSecret=$secret")
    operator.run(*steps("Restore"))


PROCEDURES = {
    each.__name__: each
    for each in (
        grow_and_roll_back,
        restore_into_a_new_release,
        replace_clients,
        replace_a_token,
        shrink_and_grow,
        lose_the_quorum,
        shrink_without_hooks,
        restore,
        lose_a_volume,
        delete_all_pods,
        update,
    )
}


def sequence() -> list[str]:
    """Each procedure, and then random pairs: at the full scale, all of them."""
    names = list(PROCEDURES)
    pairs = list(itertools.product(PROCEDURES, repeat=2))
    rng = random.Random(seeds.seed_from("REGISTRY_KUBERNETES_SEED"))
    for pair in rng.sample(pairs, min(len(pairs), size(0, len(pairs)))):
        if pair not in itertools.pairwise(names):
            names += pair[1:] if names[-1] == pair[0] else pair
    return names


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    if not os.environ.get("KUBECONFIG"):
        pytest.fail("set KUBECONFIG to a cluster for tests", pytrace=False)
    name = f"registry-test-{uuid.uuid4().hex[:8]}"
    operator = Operator(tmp_path, name)
    operator.run(f"k create namespace {name}")
    try:
        operator.run(f"k label namespace {name} pod-security.kubernetes.io/enforce=restricted")
        yield operator
    finally:
        print(f"The logs of the pods are in {tmp_path}")
        operator.run(
            "k get pods,events -o wide >objects.log || true",
            "for pod in $(k get pods -o name); do k logs $pod >${pod#*/}.log || true; done",
            "h uninstall $release --ignore-not-found || true",  # it has a ClusterRole
            f"k delete namespace {name} --timeout={LIMIT_S}s",
        )


def test_all_works_after_each_procedure(operator: Operator) -> None:
    names = os.environ.get("REGISTRY_TEST_PROCEDURES", "").split() or sequence()
    print(f"\nREGISTRY_TEST_PROCEDURES='{' '.join(names)}'")
    procedures = [PROCEDURES[name] for name in names]
    if SHARED_CLASS:
        claim = {
            "accessModes": ["ReadWriteMany"],
            "storageClassName": SHARED_CLASS,
            "resources": {"requests": {"storage": "1Gi"}},
        }
        operator.create("PersistentVolumeClaim", "backups", spec=claim)
    operator.install()
    operator.application("seed")
    operator.run("admin release set web -force -secret password=1234")
    operator.check()
    for procedure in procedures:
        began_s = time.monotonic()
        procedure(operator)
        operator.check()
        print(f"{procedure.__name__}: {time.monotonic() - began_s:.0f} s", flush=True)
