"""The gRPC calls of Consul's client agents from 1.10 on, mainly to stream service health.

`transport` speaks gRPC on HTTP/2, `services` has the methods, and `schema` their messages.
`subscription` feeds one stream from blocking queries, which `listing` turns into events.
`http2` bounds the memory that a client can make the HTTP/2 library use.
"""
