"""The HTTP API of one agent: Consul's endpoints, with the same error texts and headers.

A request passes the folders in this order:

    connections  reads it from the socket, and refuses it if the agent is overloaded
    dispatch     finds its route, and applies the rules that are common to all routes
    requests     parses its parameters and body
    cache        repeats an earlier response, if that response is still current
    endpoints    has the handlers, and `schemas` has their JSON types
    responses    encodes the result or the error

The other modules are for authors of handlers and plugins (`api`, `operations`, `reads`,
`plugin_routes`), or assemble the server (`app`, `middleware`, `server`).
Start reading at `api`, then `dispatch.pipeline`.
"""
