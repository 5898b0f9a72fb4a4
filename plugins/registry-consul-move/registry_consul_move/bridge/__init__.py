"""The bridge: serves Consul's client agents on the server port.

Start at `port`, which accepts a connection. `streams` reads its calls, and `methods` answers them.
`grpc` serves the gRPC calls, mainly the streams of service health.
"""
