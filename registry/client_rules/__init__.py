"""The rules that the command line and the Python client both follow, without I/O.

The client in `plugins/registry-agent-client` links to this directory, so its wheel gets a copy.
These modules may therefore import only the standard library and msgspec. Each program sends the
requests, opens the files and words the messages itself.
"""
