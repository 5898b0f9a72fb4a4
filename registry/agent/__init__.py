"""The agent: the process that runs on every node.

`process.main` starts the process. `build` creates the parts of an agent and connects them: the
store, the server, local services and checks (`local`, `checks`), anti-entropy, gossip, watches,
telemetry, and the front ends, such as HTTP. `node` starts them, and stops them in reverse order.
The front ends see only `facade`. `registry.config` reads the configuration; `reloading` applies a
new one. Checks and watches reach their targets through `outbound`.
"""
