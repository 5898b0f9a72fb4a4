"""Leases: service instances without an agent, which stay registered while they are renewed.

A leased instance is an ordinary row of the catalog with one check, so reads need no special
handling. The instance can renew its lease through any agent.

    state      the record, and the commands that write it together with the catalog's rows
    timers     when a lease lapses, and when it is removed
    leader     renews in memory, and proposes what the timers find
    relay      an agent's part: it sends the writes, and repeats those that the servers have lost
"""
