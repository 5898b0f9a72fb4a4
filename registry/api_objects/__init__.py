"""The responses of the registry's own endpoints: agents encode these types, commands decode them.

A module imports little, because commands load it at each start. A response that no command reads
stays beside its endpoint.

A command may be older or newer than its agent. So a field that is added after a release needs a
default, and a choice of words that may grow is `Extensible`.
"""
