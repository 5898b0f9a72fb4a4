# All that Prometheus needs. It gives no access to nodes or keys.
agent_prefix "" {
  policy = "read"
}

# For the names of services in gauges and alerts.
service_prefix "" {
  policy = "read"
}
