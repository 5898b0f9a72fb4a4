"""`registry to-consul`: moves a running datacenter from the servers of this program to Consul's.

    commands     the commands and their flags
    handover     the plan and the freeze; start here: it says why no write is lost
    survey       collects the facts that `check` needs
    preflight    turns those facts into findings
    server_port  finds out whether the bridge is on
    signing      keeps weaker tokens from changing the plan
    in_place     swaps the program on the same servers
    observation  what `run` says after a failure
    arrival      waits for the clients to reach Consul, and cleans up
    client_back  `to-consul client`

What both directions need is in `from_consul`. The manual is
`registry/docs/from-consul.md`.
"""
