"""Imports Consul's data: the data directory of an agent, and snapshots.

    plugin     implements `registry.agent.consul_import.ConsulImport`; start here
    client/    the data directory of a Consul client
    server/    the log of a Consul server that moves in place
    hand_back/ writes a data directory in which Consul can start again
    replaced   sets outdated files aside
    snapshot/  the `state.bin` of a Consul snapshot

The move from Consul has one more part: the commands and the bridge, in the package
`registry-consul-move`. The rule about Consul's servers in a gossip pool protects a cluster, so it
belongs to the core (`registry.agent.gossip.consul_servers`).
"""
