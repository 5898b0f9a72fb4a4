"""Leases: instances without an agent, which the servers hold while any agent renews them.

A leased instance is an ordinary row of the catalog with one check, so no read knows of leases.

    state      the record, and the commands that write it together with the catalog's rows
    timers     when a lease lapses, and when it is removed
    leader     renews in memory, and proposes what the timers find
    relay      an agent's part: it sends the writes, and repeats those that the servers have lost
"""
