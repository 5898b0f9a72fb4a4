"""`registry from-consul`: moves a running Consul datacenter to the servers of this program.

The *source* is Consul's cluster, the *target* is ours. Both are read over HTTP. The rules are pure
functions of what was read. Start with `steps.py`, which explains why the switch loses no write.

    commands     the three commands and their flags
    clusters     requests to the source and to the target
    survey       reads what `check` needs      findings   what it means
    switch       performs the steps of `run`   steps      which step is next
    stopping     stops old servers             comparison compares the answers after the restore
    report       prints and accepts findings   reach      tries the new ports from the clients
    fleet        which agents still run Consul callers    which clients have called since
    standing     reads what `status` needs
    server_port  tries a server's port as Consul's clients do

The manual is `registry/docs/from-consul.md`.
"""
