"""The calls of agents to servers. Each type is one request, and names the type of its answer.

    report = await backend.ask(AutopilotCall())

A new call needs a type here and a handler in `registry.server.build`; a feature has both in its own
folder. All that lies between is the same for all calls: a server answers itself or asks the leader,
a client agent asks a server, and `registry.server.datacenters` asks a server of another datacenter.

`base` has what all calls share, and each other module the calls of one subject. The calls that
compare replicas are in `registry.server.digests`, beside the findings that they carry.

`hop` is 0 in a call from an agent, and 1 in a call that a server has forwarded to the leader. A
server answers a call with hop 1 itself or returns `NotLeader`, so a call is never forwarded in a
circle (R-67).
"""
