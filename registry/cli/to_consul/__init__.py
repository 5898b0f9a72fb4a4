"""`registry to-consul`: moves a running datacenter from the servers of this program to Consul's.

    commands   the commands and their flags
    handover   the plan and the freeze; start here: it says why no write is lost
    survey     reads what `check` needs      findings   what it means
    beside     switches to fresh Consul servers; `expectations` judges the comparison
    in_place   swaps the program on the same servers
    arrival    the end of both: the clients' calls, and cleaning up in Consul

What both directions need is in `registry.cli.from_consul`. The manual is
`registry/docs/from-consul.md`.
"""
