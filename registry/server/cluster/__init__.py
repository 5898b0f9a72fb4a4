"""Which servers form the cluster: how they come, stay and go.

A server without a cluster joins or creates one (`bootstrap`, `rejoin`), and may leave it
(`departure`). On the leader, the catalog and the Raft configuration follow the gossip members
(`reconcile`, after `peer_verifier` has checked a claim), and `autopilot` promotes and removes
servers. `liveness` decides when an absent node is gone, with the help of `agent_pings`.
`readiness` says whether the cluster can rely on a server. An operator can continue a cluster that
has lost its quorum for good (`recovery`). `agent_syncs` tells the agents when the catalog may lack
their records, and after a loss of data `warm_up` waits until they have written them.
"""
