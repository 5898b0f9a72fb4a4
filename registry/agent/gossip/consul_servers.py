"""Keeps Consul's servers and our servers out of each other's gossip pools and clusters.

A Consul client sends its requests to any live server of its pool, and Consul's leader adds each one
to Raft. So servers of both programs in one pool would damage both clusters. One wrong address in
`retry_join` is enough for that, so the rule holds without the feature `from_consul`.
"""

from typing import Final

from registry.membership.agent_tags import is_consul_server
from registry.membership.merge_rules import ForeignServers

CONSUL_SERVERS: Final = ForeignServers(
    has_tags=is_consul_server,
    # How to recognize a Consul server in the catalog: its `consul` service has no meta, or has the
    # meta key `version`, which our servers never set.
    has_service=lambda service: not service.meta or "version" in service.meta,
    refusal=(
        "Consul servers are alive in that pool ({names}), and its clients would use both clusters: "
        "to replace them, see `registry docs from-consul`"
    ),
    beside_ours=(
        "a Consul server runs in this pool, and what Consul's agents write to it is lost; "
        "stop it, disable its service, "
        "and run `registry force-leave {name}`: address={address}"
    ),
    instead_of_ours=(
        "this agent cannot use a Consul server; move the servers first "
        "(see `registry docs from-consul`): server={name} address={address}"
    ),
)
