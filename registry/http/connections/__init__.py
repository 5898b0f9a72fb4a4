"""Reads requests from client connections, and protects the agent from slow or excessive clients.

`protocol` is uvicorn's protocol class with limits; `DESIGN.md` says what it and its parts add.
Under overload, `admission` delays or refuses requests, and `flood_filter` refuses new connections.
`deadlines` and `memory` limit how long a client may take, and how much memory all clients may hold.
`relay` takes requests from a plugin in the same process, without a socket.
"""
