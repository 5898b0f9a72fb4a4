"""Writes an agent's data directory in Consul's layout, so that Consul can start in its place.

    endpoints  `/v1/agent/consul-files`
    answers    its JSON objects
    keeper     begins and undoes a hand-back, and keeps the files current meanwhile; start here
    guard      keeps the freeze while Consul could start in the leader's directory, or has run there
    losses     what Consul would lose or refuse
    validation runs the installed Consul for its version, and for `consul validate`
    formats    Consul's files of services, checks and states
    directory  writes these, and prepares our next start after Consul has run
    raft       the snapshot from which a Consul server starts

The agent writes the files itself, so they belong to its user. From then on it refuses to change
its registrations, also after a restart. So it can be killed at any time.
"""
