"""Views: the results of queries that an agent keeps current, so that it can answer by itself.

    view = views.find(query, token) or await views.open(query, token)
    view.result, view.age_s

`view` has the contract. `local` implements it on a server, and `remote` on a client agent.
`DESIGN.md` describes the subscription between them. `waiting` lets blocking reads wait on views.
"""
