"""Authorization: the server that holds the state decides what a token may read and write.

Each command, query and call declares the permissions that it needs (`registry.state.access`). The
token travels with each request (`bound`), and the server that answers checks it. Start at
`authorizer`.
"""
