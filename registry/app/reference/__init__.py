"""Generates the manual's reference pages from the code. Each module's `page` returns Markdown.

    http_api   the endpoints, from the OpenAPI document
    settings   the configuration keys, from the types in `registry.config.values`
    metrics    the metrics, from their descriptions in the core and in the features
    hooks      the hooks and the in-process API, from their source

`registry.cli.manual` puts them into their pages in `registry/docs`, and adds the commands.
"""
