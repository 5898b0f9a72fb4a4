"""Turns files into a `Tree`, from which each application selects. Start at `tree_builder.py`.

First a layout gives each path its `Place`s, from the names and the manifest alone. Then the files
are parsed.
"""
