"""Parses, merges, validates and writes values.

    file --parser--> Document --layers--> Configuration --writer--> bytes

Start with `values.py` and `names.py`, which have the data model. No error quotes a value.
"""
