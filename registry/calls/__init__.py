"""The calls of agents to servers. Each type is one request, and names the type of its answer.

    report = await backend.ask(AutopilotCall())

A new call needs a type here and a handler in `registry.server.build`; a feature has both in its own
folder. Routing is shared by all calls: a client agent asks a server, and the server answers, or
forwards the call to the leader or to another datacenter.

`base` has the base classes, and each other module the calls of one subject.

`hop` is 0 in a call from an agent, and 1 in a call that a server has forwarded to the leader. A
server answers a call with hop 1 itself or returns `NotLeader`, so a call is never forwarded in a
circle (R-67).
"""
