"""The gRPC calls of Consul's client agents from 1.10 on, above all the streams of health.

`transport` speaks gRPC on HTTP/2, `services` has the methods, and `schema` their messages.
`subscription` feeds one stream from blocking queries, which `listing` turns into events.
"""
