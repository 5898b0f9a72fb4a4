"""The agent: the process that runs on every node.

An agent runs the health checks of its node's services, writes these services to the catalog, and
answers HTTP and DNS requests. A server agent also holds the replicated state; a client agent sends
its reads and writes to a server.

Start with `process.main`. `build` creates the parts of an agent and connects them, and `node`
starts and stops them. Front ends such as HTTP see only `facade`, and read and write through a
`caller`. `registry.config` reads the configuration, and `reloader` applies a new one.
"""
