"""Reads a directory: which file belongs to which application and profile.

Start at `directory.py`. It works in two steps. First a layout gives each path a `Place`, from the
names and the manifest alone: `folders.py` is our layout, `spring.py` that of Spring Cloud Config,
and `patterns.py` applies the rules of `manifest.py`. Then `layers.py` parses the files. The result
is one `Content` for each application. All is pure, and all but `content.py` runs in the sandbox.
"""
