"""The HTTP API of one agent: Consul's endpoints, with the same error texts and headers.

The life of a request: `protocol` reads it from the connection, and `admission` lets it start.
`app` is the Starlette application, which selects a route: an endpoint of the core (`routing`), or
an ASGI application (`mounts`).
`pipeline` applies the rules common to all of them, and calls the handler. Handlers turn an
`ApiRequest` into an `ApiResponse`, and `formatting` indents and compresses its body.
`endpoints` has one module per family of endpoints, and `schemas` the JSON bodies that they read
and write. A route lists its parameters (`operations`, `params`);
from them `targets` resolves the datacenter of a request, and `openapi` makes the document.

A node only uses `server.HttpServer(facade)` with `await start()` and `await stop()`. Start reading
at `api`, then `pipeline`.
"""
