"""`registry template`: renders Jinja templates from the registry's data, and keeps files current.

A template asks a `Query` while it renders, and the `Cache` fetches what it lacks. `Subscriptions`
then follow exactly those queries, and only say which results are outdated. So all data comes from a
GET, whose response also tells whether the token may read it.
"""
