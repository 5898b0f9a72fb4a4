"""`exec`: runs a command on many nodes, through the KV store and a user event.

The job is stored at `PREFIX/SESSION/job`, and a user event tells the nodes about it. Each node
writes its progress below `PREFIX/SESSION/NODE/`: `ack`, `out/00000` and so on, `exit`. All keys are
locked by one session, which deletes them when it ends. So nothing is left behind, whatever happens
here.
"""

import base64
import contextlib
import json
import sys
import time
from typing import Any

from registry.cli.command import (
    PROGRAM,
    CommandError,
    Invocation,
    UsageError,
    command,
    duration_flag,
    fails_as,
)
from registry.cli.commands.event import FILTER_FLAGS, fire, validated_filters
from registry.cli.locks import SLACK_SECONDS, Lease, live_session
from registry.cli.output import say_now, say_outline, warn
from registry.cli.processes import ended_by_signals
from registry.client import key_path
from registry.errors import RegistryError
from registry.values.text.goflags import Flag, switch

EVENT = "_rexec"
NO_SESSION = "Failed to create session"


@command(
    "exec [options] [-/command...]",
    *FILTER_FLAGS,
    Flag("prefix", 'KV prefix for the job; default "_rexec".', default="_rexec"),
    switch("shell", "Run the command through a shell; default true.", default=True),
    switch("verbose", "Print each step."),
    duration_flag("wait", "Stop after this time without results; default 2s.", default_s=2),
    duration_flag(
        "wait-repl", "Pause for the job to reach all servers; default 200ms.", default_s=0.2
    ),
    takes_program=True,
    is_consuls=True,
)
def exec_(call: Invocation) -> int:
    """Runs a command on all nodes, or on those that match, and prints their output. With - the
    command is a script on standard input. Agents take part only if they are configured
    with "disable_remote_exec": false. When exec ends, the nodes stop the command.

    $ registry exec -service=web uptime
    """
    job = _job(call)
    filters = validated_filters(call)
    started = time.monotonic()
    try:
        with fails_as("Failed to run the command"), ended_by_signals(), _session(call) as lease:
            session_id = lease.session_id
            prefix = f"{call['prefix']}/{session_id}"
            call.explain(f"Created remote execution session: {session_id}")
            path = key_path("/v1/kv", f"{prefix}/job")
            if not call.client.put(path, {"acquire": session_id}, json_body=job).json():
                raise CommandError(f"Failed to create job file: failed to acquire key {prefix}/job")
            call.explain("Uploaded remote execution spec")
            try:
                # Let the job replicate first, because agents may read it from a server that lags.
                time.sleep(max(0, call["wait-repl"]) / 1e9)
                note = {"Prefix": call["prefix"], "Session": session_id}
                event_id = fire(call.client, EVENT, filters, json.dumps(note).encode())
                call.explain(f"Fired remote execution event: {event_id}")
                results = Results(call, prefix)
                results.follow()
            finally:
                with contextlib.suppress(RegistryError):
                    call.client.delete(key_path("/v1/kv", prefix + "/"), {"recurse": True})
    except KeyboardInterrupt:
        return 1  # the job is deleted, so the nodes stop its command
    print(f"{results.exited} / {results.acked} node(s) completed / acknowledged")
    call.explain(f"Completed in {time.monotonic() - started:.2f} seconds")
    if not results.acked:
        warn("No node ran the command: none matches, or all have disable_remote_exec.")
        return 2
    return 2 if results.failed or results.exited < results.acked else 0


def _job(call: Invocation) -> dict[str, Any]:
    job: dict[str, Any] = {"Command": "", "Args": None, "Script": None, "Wait": call["wait"]}
    if call.arguments == ["-"]:
        if not call["shell"]:
            raise CommandError("Cannot configure -shell=false when reading from stdin")
        script = sys.stdin.buffer.read()
        job["Script"] = base64.b64encode(script).decode()
        if script:
            return job
    elif call["shell"]:
        job["Command"] = " ".join(call.arguments)
    else:
        job["Args"] = call.arguments
    if not job["Command"] and not job["Args"]:
        raise UsageError("Must specify a command to execute")
    return job


def _session(call: Invocation) -> contextlib.AbstractContextManager[Lease]:
    """Create the job's session. In a remote datacenter, it is tied to a server's node."""
    facts = call.agent_facts()["Config"]
    name = f"Remote Exec via {facts['NodeName']}@{facts['Datacenter']}"
    fields = {"Name": name, "Behavior": "delete"}
    if call["datacenter"] not in ("", facts["Datacenter"]):
        fields["Node"] = _remote_server(call)
    return live_session(call.client, fields, NO_SESSION)


def _remote_server(call: Invocation) -> str:
    """The node name of a server in the requested datacenter. Raises `CommandError`."""
    failure = f"{NO_SESSION}: Failed to find {PROGRAM} server in remote datacenter"
    with fails_as(failure):
        found = call.client.get("/v1/health/service/consul", {"passing": True}).json()
    if not found:
        raise CommandError(failure)
    return str(found[0]["Node"]["Node"])


class Results:
    """Prints the nodes' results as they arrive."""

    def __init__(self, call: Invocation, prefix: str) -> None:
        self.acked = self.exited = 0
        self.failed = False
        self._call = call
        self._prefix = prefix
        self._seen: set[str] = set()

    def follow(self) -> None:
        """Print results until none has come for `-wait` (doubled while nodes are working)."""
        path = key_path("/v1/kv", f"{self._prefix}/")
        index = 0
        quiet_since = time.monotonic()
        while True:
            patience = self._call["wait"] / 1e9 * (2 if self.acked > self.exited else 1)
            left = quiet_since + patience - time.monotonic()
            if left <= 0:
                return
            wait_ms = max(1, int(left * 1000))
            parameters = {"keys": True, "index": index or None, "wait": f"{wait_ms}ms"}
            found = self._call.client.get(
                path, parameters, accept=(200, 404), timeout=left * 1.1 + SLACK_SECONDS
            )
            index = found.index
            keys = found.json() if found.status == 200 else []
            news = [key for key in keys if key not in self._seen]
            for key in sorted(news, key=_rank):
                self._seen.add(key)
                if self._handle(key):
                    quiet_since = time.monotonic()

    def _handle(self, key: str) -> bool:
        """Process a new key of the job. Return whether it is a node's ack, output or exit code."""
        node, _, what = key.removeprefix(f"{self._prefix}/").partition("/")
        if what == "ack":
            self.acked += 1
            self._call.explain(f"==> {node}: acknowledged")
        elif what == "exit":
            self._handle_exit(node, self._call.client.kv_get(key))
        elif what.startswith("out/"):
            self._handle_output(node, self._call.client.kv_get(key))
        else:
            return False
        return True

    def _handle_exit(self, node: str, value: bytes | None) -> None:
        try:
            status = int(value or b"")
        except ValueError:
            status = -1
        self.exited += 1
        self.failed |= status != 0
        say_outline(f"{node}: finished with exit code {status}")

    def _handle_output(self, node: str, value: bytes | None) -> None:
        if not value:
            self._call.explain(f"==> {node}: heartbeat received")
            return
        for line in value.decode("utf-8", "surrogateescape").split("\n"):
            say_now(f"    {node}: {line}")


def _rank(key: str) -> tuple[int, str]:
    """A sort key that puts the nodes' `exit` keys after their output."""
    return (key.endswith("/exit"), key)
