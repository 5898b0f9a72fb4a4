"""The preStop hook of a server: returns when the pod may stop. The caller limits its time.

    pre_stop.py statefulsets|deployments NAME PAUSE_SECONDS

A pod is not told why it ends, so the hook reads the wanted number of servers from its workload.
A server that will not return gives up its vote. Any other waits for a yes of `ok-to-stop`, unless
none can come.
"""

from __future__ import annotations

import json
import os
import ssl
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Literal, NamedTuple

from registry.client import Client, Settings
from registry.errors import RegistryError

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
RECOVERY_TOKEN = Path("/etc/registry/keys/recovery-token")
TIMEOUT_S = 5
#: Longer than an election. Without a leader after that, there are no writes to protect.
LEADERLESS_S = 10


class Voter(NamedTuple):
    name: str
    is_healthy: bool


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


def wanted_servers(plural: str, name: str) -> int | None:
    """Return the replicas of the workload: 0 if it is deleted, None if Kubernetes does not say."""
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    with suppress(OSError, HTTPException):
        path = f"/apis/apps/v1/namespaces/{(ACCOUNT / 'namespace').read_text()}/{plural}/{name}"
        headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"}
        trust = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
        # The authorities of older clusters lack extensions that Python 3.13 demands.
        trust.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with closing(HTTPSConnection(host, port, timeout=TIMEOUT_S, context=trust)) as connection:
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            if response.status in (401, 404):  # the service account goes with the release
                return 0
            if response.status == 200:
                found = json.load(response)
                is_deleted = "deletionTimestamp" in found["metadata"]
                return 0 if is_deleted else int(found["spec"]["replicas"])
    return None


def try_to_finish(own: str, wanted: int | None) -> bool:
    """Take one step, and return whether the pod may stop. Raises without a leader."""
    client = Client()
    health = client.get("/v1/operator/autopilot/health", accept=(200, 429), timeout=TIMEOUT_S)
    servers = health.json()["Servers"]
    voters = [Voter(each["Name"], each["Healthy"]) for each in servers if each["Voter"]]
    step = next_step(own, wanted, voters) if wanted else "ask"
    if step == "ask":
        path, node = "/v1/operator/ok-to-stop", {"node": own}
        verdict = client.get(path, node, accept=(200, 409), timeout=2 * TIMEOUT_S).json()
        print("Yes." if verdict["OK"] else "No.", *verdict["Reasons"], flush=True)
        return bool(verdict["OK"])
    if step == "leave":
        token_file = str(RECOVERY_TOKEN) if RECOVERY_TOKEN.exists() else ""
        Client(Settings(token_file=token_file)).put("/v1/agent/leave")
    return step != "wait"


def main(plural: str, name: str, pause_s: str) -> None:
    time.sleep(int(pause_s))  # the Services drop this pod
    answered_s = time.monotonic()
    while (wanted := wanted_servers(plural, name)) != 0:
        try:
            # The pods of a Deployment have no order, and each leaves on SIGTERM.
            if try_to_finish(os.environ["POD_NAME"], wanted if plural == "statefulsets" else None):
                return
            answered_s = time.monotonic()
        except RegistryError as error:
            if time.monotonic() > answered_s + LEADERLESS_S:
                print(f"No leader answers: {error}")
                return
        time.sleep(1)
    print("All servers stop.")


if __name__ == "__main__":
    main(*sys.argv[1:])
