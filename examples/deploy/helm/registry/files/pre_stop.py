"""The preStop hook of an agent: returns when the pod may stop. The caller limits its time.

    pre_stop.py statefulsets|deployments|daemonsets NAME.NAMESPACE.svc.DOMAIN. PAUSE_SECONDS

A pod is not told why it ends, so the hook reads its workload. A server that will not return gives
up its vote. Any other server waits for a yes of `ok-to-stop`, unless none can come.

In a rolling update, the hook then announces a restart. Otherwise, as in the drain of a node, the
agent gets only SIGTERM, which is a stop.
"""

import json
import os
import signal
import socket
import ssl
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Literal, NamedTuple

from registry.client import Client, Settings
from registry.errors import RegistryError

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
RECOVERY_TOKEN = Path("/etc/registry/keys/recovery-token")
PID_FILE = Path("/tmp/agent.pid")
TIMEOUT_S = 5
#: Longer than an election. Without a leader after that, there are no writes to protect.
LEADERLESS_S = 10


class Voter(NamedTuple):
    name: str
    is_healthy: bool


class Workload(NamedTuple):
    #: The wanted number of pods; 0 if the workload is deleted.
    replicas: int
    is_updating: bool = False


def next_step(
    own: str, wanted: int, voters: Sequence[Voter]
) -> Literal["leave", "wait", "ask", "stop"]:
    """Return what the pod `own` does now, in a StatefulSet with `wanted` replicas."""
    others = [each for each in voters if each.name != own]
    healthy = [_ordinal(each.name) for each in others if each.is_healthy]
    # Surplus servers leave one at a time, from the last, and before any other server stops.
    if any(each >= wanted and each > _ordinal(own) for each in healthy):
        return "wait"
    if _ordinal(own) >= wanted:
        return "leave" if len(healthy) > len(others) // 2 else "wait"
    return "stop" if wanted == 1 and not others else "ask"


def _ordinal(name: str) -> int:
    """Return the number of a pod, or -1. A lost server may have no name."""
    number = name.rpartition("-")[2]
    return int(number) if number.isdecimal() else -1


def read_workload(plural: str, service: str) -> Workload | None:
    """Return the workload of this pod, or None if Kubernetes does not say."""
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    name, namespace, _ = service.split(".", 2)
    with suppress(OSError, HTTPException):
        path = f"/apis/apps/v1/namespaces/{namespace}/{plural}/{name}"
        headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"}
        trust = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
        # The authorities of older clusters lack extensions that Python demands by default.
        trust.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with closing(HTTPSConnection(host, port, timeout=TIMEOUT_S, context=trust)) as connection:
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            return workload_in(response.status, response.read(), service)
    return None


def workload_in(status: int, body: bytes, service: str) -> Workload | None:
    if status == 200:
        return _workload_of(json.loads(body))
    # The permission goes with the release. But a refusal has other causes too, so DNS must agree.
    is_deleted = status == 404 or (status in (401, 403) and _is_unknown(service))
    return Workload(0) if is_deleted else None


def _workload_of(found: Any) -> Workload:
    metadata = found["metadata"]
    status = found["status"]
    if "deletionTimestamp" in metadata:
        return Workload(0)
    if found["kind"] == "DaemonSet":
        replicas = status["desiredNumberScheduled"]
        updated = status.get("updatedNumberScheduled", 0)
        has_old_pods = updated < replicas
    else:
        replicas = found["spec"]["replicas"]
        has_old_pods = status.get("currentRevision") != status.get("updateRevision")
    # The controller deletes the first pod before it writes the status.
    is_changed = status.get("observedGeneration", 0) < metadata["generation"]
    # The next pod of a Deployment has another name, so it is no restart of this agent.
    return Workload(replicas, found["kind"] != "Deployment" and (is_changed or has_old_pods))


def _is_unknown(host: str) -> bool:
    try:
        socket.getaddrinfo(host, None)
    except socket.gaierror as error:
        return error.errno == socket.EAI_NONAME
    return False


def try_to_finish(own: str, wanted: int | None) -> bool:
    """Take one step, and return whether the pod may stop. Raises without a leader."""
    client = Client()
    health = client.get("/v1/operator/autopilot/health", accept=(200, 429), timeout=TIMEOUT_S)
    servers = health.json()["Servers"]
    voters = [Voter(each["Name"], each["Healthy"]) for each in servers if each["Voter"]]
    step = next_step(own, wanted, voters) if wanted else "ask"
    if step == "ask":
        path = "/v1/operator/ok-to-stop"
        node = {"node": own}
        verdict = client.get(path, node, accept=(200, 409), timeout=5 * TIMEOUT_S).json()
        print("Yes." if verdict["OK"] else "No.", *verdict["Reasons"], flush=True)
        return bool(verdict["OK"])
    if step == "leave":
        token_file = str(RECOVERY_TOKEN) if RECOVERY_TOKEN.exists() else ""
        Client(Settings(token_file=token_file)).put("/v1/agent/leave")
    return step != "wait"


def wait_for_turn(plural: str, service: str) -> None:
    """Return when this server may stop."""
    answered_s = time.monotonic()
    while (workload := read_workload(plural, service)) is None or workload.replicas:
        # The pods of a Deployment have no order, and each leaves on SIGTERM.
        wanted = workload.replicas if workload and plural == "statefulsets" else None
        try:
            if try_to_finish(os.environ["POD_NAME"], wanted):
                return
            answered_s = time.monotonic()
        except RegistryError as error:
            if time.monotonic() > answered_s + LEADERLESS_S:
                print(f"No leader answers: {error}")
                return
        time.sleep(1)
    print("All servers stop.")


def main(plural: str, service: str, pause_s: str) -> None:
    time.sleep(int(pause_s))  # the Services drop this pod
    if plural != "daemonsets":
        wait_for_turn(plural, service)
    workload = read_workload(plural, service)
    if workload and workload.is_updating:
        with suppress(OSError):  # the agent has ended already
            os.kill(int(PID_FILE.read_text()), signal.SIGUSR2)


if __name__ == "__main__":
    main(*sys.argv[1:])
