"""Tools that look for holes in access control from the outside, over HTTP.

`canaries` fills a cluster with random names, `operations` has a request for each operation of the
API, `oracle` decides what a token may do, and `search` sends generated requests and judges them.
"""
