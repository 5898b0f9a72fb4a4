"""`registry to-consul`: moves a running datacenter from the servers of this program to Consul's.

    commands     the commands and their flags
    handover     the plan and the freeze; start here: it says why no write is lost
    survey       reads what `check` needs      findings   what it means
    server_port  finds out whether the bridge is on
    signing      keeps weaker tokens from changing the plan
    in_place     swaps the program on the same servers
    observation  what `run` says after a failure
    arrival      the end: the clients' calls, and cleaning up in Consul
    client_back  `to-consul client`

What both directions need is in `from_consul`. The manual is
`registry/docs/from-consul.md`.
"""
