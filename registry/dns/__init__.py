"""DNS interface: answers DNS questions from the catalog.

The core, `resolver`, is a generator without sockets, clock or event loop. It yields the steps that
it needs (a read of the state, a query to a recursor, a call of plugin filters), receives their
results, and returns the reply. The other modules:

    rules      the DNS configuration, prepared for lookups           (pure)
    names      parses the name in a question                         (pure)
    records    makes records from nodes and service instances        (pure)
    messages   decodes questions; encodes replies and truncates them (pure)
    recursors  forwards other names to upstream DNS servers
    answering  runs the core's steps: reads, recursors, plugins, metrics
    server     UDP and TCP listeners

Name forms, records and limits are those of Consul 1.8. A node only uses `server.DnsServer(facade)`.
"""

from registry.dns.server import DnsServer

__all__ = ["DnsServer"]
