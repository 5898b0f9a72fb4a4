"""The commands of access control: `registry acl …`, `login` and `logout`.

There is one module for each kind of object. `objects.py` finds, reads and writes objects of any
kind, and `output.py` prints them. Existing scripts parse this output, so its form is fixed.
"""
