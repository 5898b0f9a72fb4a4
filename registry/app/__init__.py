"""The whole program: joins the agent with its front ends and the built-in features.

The commands that do not send HTTP requests start here.

    agent              `registry agent`: reads the configuration, opens the ports and runs
    lint               mistakes in definitions that do not stop an agent
    validation         `registry validate`
    plugins            loads the plugins with the built-in features, without an agent
    reference          `registry docs`: the references that are made from the code
    snapshot_records   `registry snapshot inspect` and `decode`, also for snapshots of Consul
"""
