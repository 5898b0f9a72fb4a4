"""Moves a stopped Consul server in place, before the agent opens any port but the server port.

    move        the steps; start here
    consul_log  makes the user's Consul program read a copy of its log
    fence       keeps Consul from starting on an outdated log
    rules       which server brings the state, and when
    meeting     asks the other servers, and answers them

Services, checks and keys of the server's own agent are imported like those of a client.
"""
