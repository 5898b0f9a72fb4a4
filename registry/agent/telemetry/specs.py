"""Describes the core's metrics, grouped by the kind of agent that has them.

The agent declares its series from these tables, and the manual's reference shows them. A feature
describes its own in `METRICS` of its module `metrics`. A test compares both with a running cluster.
"""

from registry.state.machine import SCHEMA
from registry.values.telemetry.metric_specs import MetricSpec, counter, gauge, summary, timer

FLAG = "0 or 1"

AGENT = (
    gauge("version", "1", "The label has `reported_version`.", "version", "pre_release"),
    counter("agent.checks.late", "runs", "Checks that were over a second late, or could not run."),
    timer("api.http", "An HTTP request, including the wait of a blocking read.", "method", "path"),
    timer("http.METHOD.PATH", "The old name of `api.http`, unless `disable_compat_1.9` is set."),
    counter("client.api.catalog_CALL", "requests", "Requests to `/v1/catalog`.", "node"),
    counter("client.api.success.catalog_CALL", "requests", "Successful catalog requests.", "node"),
    counter("client.rpc.error.catalog_CALL", "requests", "Failed catalog requests.", "node"),
    counter("client.rpc", "calls", "Calls of this agent to a server."),
    counter("client.rpc.exceeded", "calls", "Calls that `limits.rpc_rate` refused."),
    counter("client.rpc.failed", "attempts", "A client agent got no server to answer."),
    gauge("admission.waiting", "requests", "Queued requests, from all ports."),
    gauge("admission.refused", "requests", "Refused under overload since the start."),
    gauge("admission.abandoned", "requests", "Requests abandoned while queued, since startup."),
    gauge("http.cache.responses", "responses", "The content of the response cache."),
    gauge("http.cache.bytes", "bytes", "The size of the response cache."),
    gauge("http.cache.hits", "requests", "Answered from the response cache since the start."),
    gauge("http.cache.misses", "requests", "Not found in the response cache since the start."),
    gauge("http.cache.hit_rate", "0 to 1", "The response cache's share of hits since the start."),
    gauge("views.count", "views", "Results of reads that this agent keeps current."),
    gauge("views.bytes", "bytes", "The estimated memory of this agent's views."),
    counter("views.load", "reads", "Reads that found no view, and loaded one."),
    counter("views.refused", "results", "Results that cannot be a view, such as large ones."),
    counter("views.subscribe", "calls", "Subscriptions of a client agent at a server."),
    counter("views.update", "changes", "Changes that a client agent got for its views."),
)

PROCESS = (
    gauge("runtime.alloc_bytes", "bytes", "Resident memory."),
    gauge("runtime.sys_bytes", "bytes", "Virtual memory."),
    gauge("runtime.heap_objects", "blocks", "Memory blocks that Python has allocated."),
    gauge("runtime.free_count", "objects", "Objects that the garbage collector has freed."),
    gauge("runtime.malloc_count", "blocks", "Allocated blocks plus freed objects."),
    gauge("runtime.num_goroutines", "tasks", "Tasks and threads."),
    gauge("runtime.total_gc_runs", "runs", "Garbage collections since the start."),
    gauge("runtime.total_gc_pause_ns", "ns", "The total time of garbage collections."),
)

#: The standard process metrics. They go only to Prometheus, and have no prefix.
STANDARD = (
    counter("process_cpu_seconds_total", "s", "CPU time."),
    gauge("process_open_fds", "files", "Open files and sockets."),
    gauge("process_max_fds", "files", "The limit of open files and sockets."),
    gauge("process_resident_memory_bytes", "bytes", "Resident memory."),
    gauge("process_virtual_memory_bytes", "bytes", "Virtual memory."),
    gauge("process_start_time_seconds", "s", "Start time, since the Unix epoch."),
)

POOL = tuple(
    each._replace(labels=("network",))
    for each in (
        counter("serf.member.join", "members", "Members that joined or returned."),
        counter("serf.member.left", "members", "Members that left."),
        counter("serf.member.failed", "members", "Members that failed."),
        counter("serf.member.flap", "members", "Members that returned within a minute of failing."),
        counter("serf.member.update", "members", "Members that changed their tags."),
        counter("serf.member.reap", "members", "Failed or left members that were removed."),
        counter("serf.events", "events", "User events that arrived."),
        counter("serf.queries", "queries", "Gossip queries that arrived."),
        summary("serf.queue.Intent", "messages", "Joins and leaves waiting to be sent."),
        summary("serf.queue.Event", "messages", "Events waiting to be sent."),
        summary("serf.queue.Query", "messages", "Queries waiting to be sent."),
        gauge("memberlist.health.score", "score", "Above 0, this agent doubts its own probes."),
        counter(
            "memberlist.degraded.probe", "probes", "Probes while the health score was above 0."
        ),
        timer("memberlist.probeNode", "A probe of another member."),
        timer("memberlist.pushPullNode", "An exchange of the whole list of members."),
        counter("memberlist.msg.alive", "messages", "Accepted reports that a member is alive."),
        counter("memberlist.msg.suspect", "messages", "Accepted reports that a member is suspect."),
        counter("memberlist.msg.dead", "messages", "Accepted reports that a member is dead."),
        counter("memberlist.udp.sent", "bytes", "Gossip sent over UDP."),
        counter("memberlist.udp.received", "bytes", "Gossip received over UDP."),
        counter("memberlist.tcp.sent", "bytes", "Gossip sent over TCP."),
        counter("memberlist.tcp.accept", "connections", "Incoming connections."),
        counter("memberlist.tcp.failed", "connections", "Incoming connections that failed."),
        counter("memberlist.tcp.connect", "connections", "Outgoing connections."),
    )
)

ACL = (
    timer("acl.ResolveToken", "Finding the permissions of a token."),
    counter("acl.token.cache_hit", "lookups", "The token was in the cache."),
    counter("acl.token.cache_miss", "lookups", "The token was not in the cache."),
    counter("acl.would_deny", "denials", "What observe mode allowed.", "resource", "access"),
)

TLS = (
    gauge("agent.tls.cert.expiry", "s", "The time until the agent's certificate expires."),
    gauge("agent.tls.ca.expiry", "s", "The time until an authority of the agent expires."),
    gauge(
        "agent.tls.cert.expiring",
        FLAG,
        "1 in the certificate's last 30 days; with `auto_encrypt`, only if its renewal is overdue.",
    ),
    gauge("agent.tls.ca.expiring", FLAG, "1 in the last 30 days of the agent's authority."),
)

PLUGINS = (
    counter("plugin.calls", "calls", "Calls of a hook.", "plugin", "hook"),
    counter("plugin.errors", "errors", "Failures of a hook or a task.", "plugin", "hook"),
    counter("plugin.breaker_opened", "pauses", "A function kept timing out.", "plugin", "hook"),
    counter("plugin.task_restarts", "restarts", "A failed task started again.", "plugin", "hook"),
    counter("plugin.metrics_dropped", "values", "Values beyond a plugin's limits.", "plugin"),
)

SERVER = (
    gauge("server.isLeader", FLAG, "1 on the leader."),
    gauge("server.feature_level", "level", "The data's format. Finishing an upgrade raises it."),
    gauge("server.hasLeader", FLAG, "1 while this server leads, or knows a leader."),
    gauge(
        "autopilot.healthy",
        FLAG,
        "1 if all servers are healthy. 0 without a leader, NaN if the leader does not answer.",
    ),
    gauge(
        "autopilot.failure_tolerance",
        "servers",
        "Voter failures that can be tolerated. 0 without a leader, NaN if it does not answer.",
    ),
    gauge("members.servers", "agents", "Servers that are alive.", "datacenter"),
    gauge("members.clients", "agents", "Client agents that are alive.", "datacenter"),
    gauge("members.failed", "agents", "Agents that are gone without leaving.", "datacenter"),
    gauge("state.nodes", "nodes", "Nodes in the catalog.", "datacenter"),
    gauge("state.services", "services", "Distinct service names.", "datacenter"),
    gauge("state.service_instances", "instances", "Instances of services.", "datacenter"),
    gauge(
        "state.billable_service_instances",
        "instances",
        "Instances of services, as Consul counts them.",
        "datacenter",
    ),
    gauge("state.kv_entries", "keys", "Keys in the KV store.", "datacenter"),
    gauge(
        "catalog.instances",
        "instances",
        "Passing, warning, critical or in maintenance. Only of the 500 least healthy services, "
        "and with service:read.",
        "datacenter",
        "service",
        "state",
    ),
    gauge(
        "catalog.services_down",
        "services",
        "Services with a critical instance and no healthy one.",
        "datacenter",
    ),
    gauge("findings", "findings", "Self-check findings on all servers.", "check", "severity"),
    gauge("state.differing_servers", "servers", "Servers whose state is known to differ."),
    gauge(
        "state.comparison_age",
        "seconds",
        "Since each server's state was last compared. NaN if one never was.",
    ),
    gauge("raft.last_index", "index", "The last entry of this server's log."),
    gauge("raft.applied_index", "index", "The last entry that this server has applied."),
    counter("raft.state.candidate", "elections", "This server began an election."),
    counter("raft.state.leader", "changes", "This server became the leader."),
    counter("raft.state.follower", "changes", "This server became a follower."),
    counter("raft.transition.heartbeat_timeout", "changes", "This server lost its leader."),
    counter("raft.transition.leader_lease_timeout", "changes", "This leader lost its quorum."),
    timer("raft.rpc.appendEntries.storeLogs", "A follower writes entries to its disk."),
    timer("raft.fsm.apply", "Applying one batch of entries."),
    timer("raft.rpc.installSnapshot", "Receiving and installing the leader's snapshot."),
    timer("raft.fsm.restore", "Installing a snapshot."),
    gauge("raft.fsm.lastRestoreDuration", "ms", "The last installation of a snapshot; 0 at first."),
    summary("raft.thread.main.saturation", "0 to 1", "The CPU time of the event loop."),
    summary("raft.thread.fsm.saturation", "0 to 1", "The CPU time of the event loop."),
    counter("rpc.accept_conn", "connections", "Connections to the server port."),
    counter("rpc.request", "calls", "Calls from other agents."),
    counter("rpc.request_error", "calls", "Calls from other agents that ended with an error."),
    counter("rpc.query", "reads", "Reads of the state."),
    gauge("rpc.queries_blocking", "reads", "Blocking reads currently waiting."),
    counter("rpc.cross-dc", "calls", "Calls to another datacenter."),
    counter(
        "rpc.rate_limit.exceeded",
        "requests",
        "Requests beyond `limits.request_limits`.",
        *("limit_type", "op", "mode"),
    ),
    gauge("views.server.subscriptions", "agents", "Client agents that follow views here."),
    gauge("views.server.followed", "views", "The views that client agents follow here."),
    gauge("views.server.results", "results", "The different results among the followed views."),
    gauge("views.server.bytes", "bytes", "The memory of the followed views."),
    counter("views.server.reads", "reads", "Reads of the state for the followed views."),
)

LEADER = (
    counter("raft.apply", "writes", "Writes to the state."),
    counter("raft.barrier", "barriers", "Waits until all earlier entries are applied."),
    timer("raft.commitTime", "From appending a group of entries until it is committed."),
    timer("raft.leader.dispatchLog", "The leader writes entries to its disk."),
    timer("raft.leader.lastContact", "How long the reply of a voter is overdue."),
    gauge("raft.commitNumLogs", "entries", "The size of the last batch. NaN on a follower."),
    gauge(
        "raft.leader.oldestLogAge",
        "ms",
        "The age of the log's first entry, at most the time since the start. NaN on a follower.",
    ),
    timer("raft.snapshot.takeSnapshot", "Making a snapshot for a follower or a log engine."),
    timer("raft.fsm.snapshot", "Freezing the state for a follower's snapshot."),
    timer("raft.snapshot.persist", "Writing a follower's snapshot."),
    timer("rpc.consistentRead", "Confirming the leadership for a `?consistent` read."),
    timer("leader.barrier", "The leader waits until it has applied its log."),
    timer("leader.reconcile", "Comparing all members with the catalog."),
    timer("leader.reconcileMember", "Comparing one member with the catalog."),
    gauge("session_ttl.active", "sessions", "Sessions with a TTL. 0 on a follower."),
    timer("session_ttl.invalidate", "Ending sessions whose TTL has passed."),
)

ENGINE = (
    gauge("log_engine.in_use", FLAG, "1 on an engine, 0 after the return to Raft."),
    gauge("log_engine.available", FLAG, "0 while this server cannot use the engine."),
    gauge("log_engine.serving", FLAG, "0 while this server has stopped answering."),
    gauge("log_engine.warnings", "warnings", "Warnings about the engine's set-up."),
    gauge("log_engine.failures", "calls", "Failed calls since the start."),
    gauge("log_engine.epoch", "leases", "Grows with each new leader."),
)

DISK = (
    gauge("host.disk.size", "bytes", "The file system of the data directory.", "path"),
    gauge("host.disk.used", "bytes", "The used space of the data directory's disk.", "path"),
    gauge("host.disk.available", "bytes", "The space that the agent can still use.", "path"),
    gauge("host.disk.used_percent", "%", "The used space, as `df` shows it.", "path"),
    gauge("host.disk.inodes_percent", "%", "The used inodes.", "path"),
)

HOST = (
    gauge("host.memory.total", "bytes", "The machine's memory."),
    gauge("host.memory.available", "bytes", "Memory available to programs."),
    gauge("host.memory.free", "bytes", "Unused memory, not counting caches."),
    gauge("host.memory.used", "bytes", "Memory in use."),
    gauge("host.memory.used_percent", "%", "The share that is not available."),
    gauge("host.cpu.total", "%", "Busy time of all processors since the last measurement."),
    gauge("host.cpu.STATE", "%", "Processor time in `user`, `system`, `idle` and `iowait`."),
    gauge("host.uptime", "s", "Time since the machine booted."),
)

#: All tables except `STANDARD`.
PREFIXED = (*AGENT, *PROCESS, *POOL, *ACL, *TLS, *PLUGINS, *SERVER, *LEADER, *ENGINE, *DISK, *HOST)


def command_timers() -> list[MetricSpec]:
    """Return the leader's timers for the commands that are registered now."""
    requests: dict[str, set[str]] = {}
    for kind in SCHEMA.commands:
        if kind.timer:
            requests.setdefault(kind.timer, set()).add(f"`{kind.rpc_name}`")
    return [
        timer(name, f"A write of the kind {' or '.join(sorted(kinds))}.")
        for name, kinds in sorted(requests.items())
    ]
