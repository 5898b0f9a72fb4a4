"""Views: query results that an agent keeps current, so that it can answer without a server.

Asking a server for each DNS question would overload the servers, and fail in an outage. So an agent
reads a query once for each token, and from then on receives only the changes.

    view = views.find(query, token) or await views.open(query, token)
    view.result, view.use(view.result, freshness)

`view` has the contract. `local` implements it on a server, and `remote` on a client agent.
`freshness` has the rule for whether a kept result may answer, and `renderings` keeps what front
ends make of results. Front ends use all this through
`registry.agent.reads`. `DESIGN.md` follows a read from the socket to the store.
"""
