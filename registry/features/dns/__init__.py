"""DNS interface: answers DNS questions from the catalog.

The core, `resolver`, is a generator without sockets, clock or event loop. It yields the steps that
it needs (a read of the state, a query to a recursor), receives their
results, and returns the reply. The other modules:

    rules        the DNS configuration, prepared for lookups           (pure)
    names        parses the name in a question                         (pure)
    records      makes records from nodes and service instances        (pure)
    messages     decodes questions; encodes replies and truncates them (pure)
    explanation  says why an answer has an instance or not             (pure)
    names_below  the queries behind negative answers and names with dots
    recursors    forwards other names to upstream DNS servers
    answering    runs the core's steps: views and reads, recursors, plugins, metrics
    server       UDP and TCP listeners
    endpoints    the explanation over HTTP, for `registry why`
    plugin       adds the server to an agent, as a front end

dns.md has the forms of names, the records and the limits.
"""
