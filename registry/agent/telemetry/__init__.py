"""Metrics of the agent: how they are collected, and where they are sent.

Start with `metrics`, which keeps all series. `well_known`, `server_gauges`, `runtime` and `host`
provide series, and `specs` describes them. `prometheus` and `statsd` export
them, and `metric_tasks` runs the tasks for that.
"""
