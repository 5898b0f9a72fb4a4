"""A fault is an async function that breaks something, waits, and mends it. Faults overlap."""

from collections.abc import Callable, Coroutine

from simulation.cluster.cluster import Cluster
from simulation.faults import (
    addresses,
    disks,
    engines,
    files,
    forgeries,
    guests,
    hosts,
    links,
    members,
    messages,
    operators,
    poison,
    processes,
    strangers,
)

Fault = Callable[[Cluster], Coroutine[None, None, None]]

#: Each fault with its relative frequency.
FAULTS: dict[Fault, int] = {
    processes.crash: 4,
    processes.crash_all: 1,
    processes.restart: 1,
    processes.slow_restart: 1,
    processes.pause: 3,
    hosts.slow_disk: 2,
    hosts.hanging_disk: 2,
    files.failing_files: 1,
    files.torn_write: 1,
    files.damaged_file: 1,
    files.broken_snapshot: 2,
    hosts.wall_clock_jump: 1,
    links.partition: 3,
    links.long_partition: 1,
    links.bad_links: 2,
    messages.bad_messages: 2,
    links.reset_connections: 1,
    addresses.new_addresses: 1,
    addresses.swapped_addresses: 1,
    members.rolling_restart: 1,
    members.leave: 1,
    members.removal: 1,
    guests.further_server: 1,
    forgeries.false_accusation: 1,
    strangers.impostor: 1,
    strangers.garbage: 1,
    poison.extreme_commands: 1,
    poison.extreme_requests: 1,
    poison.wrong_rows: 1,
    engines.engine_outage: 2,
    engines.bad_appends: 3,
    engines.bad_watches: 1,
    engines.bad_calls: 2,
    engines.expired_lease: 3,
    engines.revoked_lease: 1,
    engines.failover: 2,
    operators.migration: 3,
    operators.broken_migration: 4,
    operators.transfer: 2,
    disks.failing_disk: 2,
    disks.wiped_disk: 2,
    disks.older_disk: 2,
}
