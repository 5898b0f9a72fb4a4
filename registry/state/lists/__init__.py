"""Lists that cost as much as their change.

A list is a run of *pages*, each made from a range of keys. A page records which keys it has read,
and is read again only when one of them is written. So a list that joins tables needs no rules for
invalidation. Whatever is made from a page, such as a token's selection or JSON, is cached under the
page's bytes. It can never be outdated, and a client agent finds it again in the next response.

    sources   a `Source` says how stored rows become a page
    query     `PagedList`, the base class of queries: a source, and what a token gets of it
    kept      a server keeps pages between reads, and `written` tells it which are outdated
    pages     `Pages`, a result as it travels to the front ends
    memory    the cache of what was made from pages, and the limits of all this memory

With a plain reader, as in a command, the same code runs without any cache.
"""
