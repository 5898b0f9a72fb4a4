"""The endpoints of the HTTP API, one module per family.

A handler uses only the agent's facade. `registry.http.api.Routes.add` explains its decorator, and
`registry.http.app` lists the modules.
"""
