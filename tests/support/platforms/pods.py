"""Runs the pods of Kubernetes objects as processes, in place of a kubelet and the controllers.

A pod has one container, whose mounts its init containers share. It gets an address of its own, the
variables, volumes and user of its specification, a read-only root, and the entrypoint of our image.
This machine's programs stand for the image's. A Service's name resolves to its pods.
"""

import base64
import ctypes
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from registry.testing.agent_cluster import Host
from registry.testing.process import wait_until
from support.network.netns import NamespaceNetwork
from support.platforms.kube import KubeApiServer
from support.plugins.packages import REPOSITORY

#: By kind and name.
Objects = Mapping[tuple[str, str], Mapping[str, Any]]

ENTRYPOINT = str(REPOSITORY / "examples" / "docker-compose" / "docker-entrypoint.sh")

_IMAGE = ("/usr", "/bin", "/lib", "/lib64", "/dev", "/proc", sys.base_prefix, sys.prefix)
_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
_PATH = f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/bin"

#: Arguments: the root, pairs of a source and its mount point, "--", and the command.
_MOUNT = """
set -e; root=$1; shift
mount --bind -o ro "$root" "$root"
while [ "$1" != -- ]; do mount --rbind "$1" "$root$2"; shift 2; done
shift; exec "$@"
"""


@dataclass(eq=False)
class Pod:
    name: str
    host: Host
    template: Mapping[str, Any]
    #: Runs the words that follow it in the container.
    prefix: Sequence[str]
    environment: Mapping[str, str]
    log_path: Path
    process: subprocess.Popen[bytes]
    #: The result of the last readiness probe.
    is_ready: bool = False

    @property
    def container(self) -> Any:
        return self.template["spec"]["containers"][0]

    @property
    def pre_stop(self) -> list[str]:
        return list(self.container["lifecycle"]["preStop"]["exec"]["command"])

    def spawn(self, *words: str) -> subprocess.Popen[str]:
        """Start a program as `kubectl exec` does."""
        return subprocess.Popen(
            [*self.prefix, *words],
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, *words: str) -> str:
        """Return the output of a program, which must succeed."""
        with self.spawn(*words) as process:
            output, _ = process.communicate()
        assert process.returncode == 0, output
        return output


class Kubelet:
    """The pods of one namespace. The first node of the network is for the test's own requests."""

    def __init__(
        self,
        directory: Path,
        network: NamespaceNetwork,
        kube: KubeApiServer,
        objects: Sequence[Mapping[str, Any]],
    ) -> None:
        """`objects` are as the API server returns them, with their defaults."""
        self._directory = directory
        self._network = network
        self._kube = kube
        self._objects = by_name(objects)
        self._hosts_file = directory / "hosts"
        self._thread = ThreadPoolExecutor(1, initializer=_enter, initargs=(network.hosts[0],))
        self.pods: list[Pod] = []

    def in_network[T](self, function: Callable[..., T], *arguments: Any, **keywords: Any) -> T:
        """Call a function in a thread that reaches the pods."""
        return self._thread.submit(function, *arguments, **keywords).result()

    def add(self, objects: Sequence[Mapping[str, Any]]) -> None:
        """Take note of objects that were created after the kubelet."""
        self._objects = {**self._objects, **by_name(objects)}

    def start(self, kind: str, owner: str, name: str) -> Pod:
        """Start a pod of a workload at a new address. Only claimed volumes outlive a pod."""
        workload = self._objects[kind, owner]["spec"]
        template = workload["template"]
        host = self._free_host()
        spec = template["spec"]
        (container,) = template["spec"]["containers"]
        own = self._directory / f"{name}@{host.address}"
        shutil.rmtree(own, ignore_errors=True)
        security = spec["securityContext"]
        volumes = {
            each["name"]: self._volume(own / each["name"], each, template)
            for each in spec["volumes"]
        }
        for claim in workload.get("volumeClaimTemplates", ()):
            path = self._directory / f"{claim['metadata']['name']}-{name}"
            volumes[claim["metadata"]["name"]] = _writable(path, security["fsGroup"])
        mounts = {each["mountPath"]: volumes[each["name"]] for each in container["volumeMounts"]}
        shared = {"PATH": _PATH}
        if spec["automountServiceAccountToken"]:
            namespace = self._objects[kind, owner]["metadata"]["namespace"]
            mounts[_ACCOUNT] = self._account(own / "account", namespace, spec["serviceAccountName"])
            # The test must make this port reachable: see `support.network.tunnels`.
            port = self._kube.url.rpartition(":")[2]
            shared |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": port}
        self._hosts_file.touch()
        prefix = [
            *host.prefix,
            *_mounting(own / "root", mounts | {"/etc/hosts": self._hosts_file}),
            "chroot",
            f"--userspec={security['runAsUser']}:{security['runAsGroup']}",
            f"--groups={security['fsGroup']}",
            str(own / "root"),
        ]
        fields = {"metadata.name": name, "status.podIP": host.address, "spec.nodeName": "node"}
        for each in (*spec.get("initContainers", ()), container):
            environment = dict(shared)
            for variable in each["env"]:
                environment[variable["name"]] = self._variable(variable, fields, environment)
            words = [_expanded(word, environment) for word in each["args"]]
            with (own / "log").open("ab") as log:
                process = subprocess.Popen(
                    [*prefix, "sh", ENTRYPOINT, *words], env=environment, stdout=log, stderr=log
                )
            assert each is container or process.wait() == 0, (own / "log").read_text()
        self.pods.append(Pod(name, host, template, prefix, environment, own / "log", process))
        self._publish()
        return self.pods[-1]

    def kill(self, pod: Pod) -> None:
        """End a pod without a warning, as the loss of its node does."""
        with suppress(OSError):  # it has ended
            pid = pod.process.pid
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                os.kill(int(child), signal.SIGKILL)
        pod.process.kill()
        self._remove(pod)

    def delete(self, *pods: Pod) -> None:
        """Run the hooks of all, then send SIGTERM. Each must end well within its grace period."""

        def stop(pod: Pod) -> None:
            ends_s = time.monotonic() + pod.template["spec"]["terminationGracePeriodSeconds"]
            with pod.spawn(*pod.pre_stop) as hook:
                hook.communicate()
            pod.process.terminate()
            assert pod.process.wait(ends_s - time.monotonic()) == 0

        with ThreadPoolExecutor(len(pods)) as threads:
            list(threads.map(stop, pods))
        for pod in pods:
            self._remove(pod)

    def probe(self, pod: Pod, kind: str) -> bool:
        """Run the "startup", "liveness" or "readiness" probe once."""
        assert pod.process.poll() is None, pod.log_path.read_text()
        probe = pod.container[f"{kind}Probe"]
        get = probe["httpGet"]
        ports = pod.container["ports"]
        port = next(each["containerPort"] for each in ports if each["name"] == get["port"])
        url = f"{get['scheme'].lower()}://{pod.host.address}:{port}{get['path']}"
        try:
            options = {"verify": False, "trust_env": False, "timeout": probe["timeoutSeconds"]}
            passes = self.in_network(httpx.get, url, **options).is_success
        except httpx.TransportError:
            passes = False
        if kind == "readiness":
            pod.is_ready = passes
            self._publish()
        return passes

    def wait_until_ready(self, *pods: Pod) -> None:
        for pod in pods:
            for kind in ("startup", "liveness", "readiness"):
                self.wait_for(partial(self.probe, pod, kind), f"{kind} of {pod.name}")

    def wait_for(self, condition: Callable[[], bool], what: str) -> None:
        """Like `wait_until`, and shows the logs of the pods if it fails."""

        def explained() -> str:
            logs = (f"--- {p.name}\n{p.log_path.read_text()[-3000:]}" for p in self.pods)
            return "\n".join([what, *logs])

        wait_until(condition, explained, seconds=120)

    def close(self) -> None:
        for pod in list(self.pods):
            self.kill(pod)
        self._thread.shutdown()

    def _remove(self, pod: Pod) -> None:
        pod.process.wait()
        self.pods.remove(pod)
        self._publish()

    def _free_host(self) -> Host:
        hosts = self._network.hosts
        used = {pod.host.address for pod in self.pods}
        free = next(index for index, host in enumerate(hosts) if index and host.address not in used)
        self._network.move(hosts[free].address)
        return hosts[free]

    def _publish(self) -> None:
        lines = ["127.0.0.1 localhost"]
        for (kind, name), service in self._objects.items():
            for pod in self.pods if kind == "Service" else ():
                spec = service["spec"]
                short = f"{name}.{service['metadata']['namespace']}.svc"
                is_selected = spec["selector"].items() <= pod.template["metadata"]["labels"].items()
                if is_selected and (pod.is_ready or spec.get("publishNotReadyAddresses")):
                    lines.append(f"{pod.host.address} {short} {short}.cluster.local")
        # In place and in one write, because the pods have mounted the file and may be reading it.
        with self._hosts_file.open("r+") as file:
            file.write("\n".join(lines).ljust(4095) + "\n")

    def _variable(
        self, variable: Mapping[str, Any], fields: Mapping[str, str], earlier: Mapping[str, str]
    ) -> str:
        match variable:
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                return fields[path]
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                return _data(self._objects["Secret", name])[key]
        return _expanded(variable["value"], earlier)

    def _account(self, path: Path, namespace: str, name: str) -> Path:
        path.mkdir()
        (path / "namespace").write_text(namespace)
        (path / "token").write_text(self._kube.token(namespace, name))
        (path / "ca.crt").write_text(self._kube.ca_file.read_text())
        return path

    def _volume(self, path: Path, volume: Mapping[str, Any], template: Mapping[str, Any]) -> Path:
        group = template["spec"]["securityContext"]["fsGroup"]
        if "emptyDir" in volume:
            return _writable(path, group)
        (source,) = (value for key, value in volume.items() if key != "name")
        path.mkdir(parents=True)
        for name, text in files_of(volume, template, self._objects).items():
            file = path / name
            file.write_text(text)
            file.chmod(source["defaultMode"])
            os.chown(file, 0, group)
        return path


def by_name(objects: Sequence[Mapping[str, Any]]) -> Objects:
    return {(each["kind"], each["metadata"]["name"]): each for each in objects}


def files_of(
    volume: Mapping[str, Any], template: Mapping[str, Any], objects: Objects
) -> dict[str, str]:
    """Return what a kubelet keeps in a volume of a pod, also of one that runs already."""
    match volume:
        case {"projected": {"sources": sources}}:
            return dict(ChainMap(*(files_of(each, template, objects) for each in sources)))
        case {"downwardAPI": {"items": items}}:
            annotations = template["metadata"]["annotations"].items()
            fields = {f"metadata.annotations['{key}']": value for key, value in annotations}
            return {each["path"]: fields[each["fieldRef"]["fieldPath"]] for each in items}
        case {"secret": source}:
            data = _data(objects["Secret", source["secretName"]])
        case _:
            source = volume["configMap"]
            data = _data(objects["ConfigMap", source["name"]])
    return {each["path"]: data[each["key"]] for each in source.get("items", ())} or data


def _data(found: Mapping[str, Any]) -> dict[str, str]:
    if found["kind"] == "Secret":
        return {key: base64.b64decode(value).decode() for key, value in found["data"].items()}
    return dict(found["data"])


def _enter(host: Host) -> None:
    """Move the calling thread into the network namespace of a host."""
    with open(f"/run/netns/{host.prefix[-1]}") as namespace:
        assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0


def _expanded(text: str, variables: Mapping[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)


def _writable(path: Path, group: int) -> Path:
    path.mkdir(parents=True, exist_ok=True)
    os.chown(path, 0, group)
    path.chmod(0o2775)
    return path


def _mounting(root: Path, volumes: Mapping[str, Path]) -> list[str]:
    """Prepare a root directory, and return the words that mount the image and the volumes in it."""
    image = [*_IMAGE, str(REPOSITORY), "/etc/ssl", "/etc/ld.so.cache"]
    mounts = {path: Path(path) for path in image if Path(path).exists()} | dict(volumes)
    words = ["sh", "-c", _MOUNT, "sh", str(root)]
    for target, source in sorted(mounts.items()):
        # The repository may be below a volume, such as /tmp.
        outer = next((each for each in volumes if Path(each) in Path(target).parents), "/")
        point = volumes.get(outer, root) / Path(target).relative_to(outer)
        point.parent.mkdir(parents=True, exist_ok=True)
        point.mkdir(exist_ok=True) if source.is_dir() else point.touch()
        words += [str(source), target]
    (root / "etc" / "host.conf").write_text("multi on\n")
    (root / "etc" / "nsswitch.conf").write_text("hosts: files\n")
    return [*words, "--"]
