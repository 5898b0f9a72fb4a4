"""Reads a directory into a `Tree`, from which each application selects its files.

Start at `directory.py`. It works in two steps. First a layout gives each path its `Place`s, from
the names and the manifest alone: `folders.py` is our layout, `spring.py` that of Spring Cloud
Config, and `patterns.py` applies the rules of `manifest.py`. Then `layers.py` parses the files. All
functions are pure. `tree.py` and `content.py` run on the event loop, and the rest in the sandbox.
"""
