"""Reads a directory into a `Tree`, from which each application selects its files.

Start at `registry/appconfig/files/tree_builder.py`. It works in two steps. First a layout gives
each path its `Place`s, from the names and the manifest alone:
`registry/appconfig/files/folder_layout.py` is our layout,
`registry/appconfig/files/spring_layout.py` that of Spring Cloud Config, and
`registry/appconfig/files/manifest_patterns.py` applies the rules of
`registry/appconfig/files/manifest.py`. Then `registry/appconfig/files/file_parser.py` parses the
files. All functions are pure. `registry/appconfig/files/tree.py` and
`registry/appconfig/files/profile_selection.py` run on the event loop, and the rest in the sandbox.
"""
